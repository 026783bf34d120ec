// The first process of a pod or a node. It keeps the namespaces, and reaps orphaned processes.

#include <signal.h>
#include <unistd.h>

static void leave(int number) {
    _exit(0);
}

int main(void) {
    signal(SIGCHLD, SIG_IGN);
    signal(SIGTERM, leave);
    for (;;) {
        pause();
    }
}
