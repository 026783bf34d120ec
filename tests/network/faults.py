"""The faults. Each is called with the lab, the victim and the seconds. It may return the time at which it really began."""
import random, time
from time import monotonic as now

from lab import MEMBERS, PORT, run

RESET, UNREACHABLE = "reject with tcp reset", "reject with icmp type port-unreachable"
FAULTS = {}


def fault(name, about, cuts=False):
    """With `cuts`, the victim reaches no majority meanwhile, so that a long fault has to cost its sessions."""
    return lambda function: FAULTS.setdefault(name, (function, about, cuts))[0]


def firewall(name, about, cuts=True, **rules):
    @fault(name, about, cuts)
    def _(lab, victim, seconds):
        lab.nft(victim, "fault", seconds, **rules)
        time.sleep(seconds)


firewall("none", "the control", cuts=False)
firewall("drop", "all packets vanish", input="drop", output="drop")
firewall("drop-in", "one way: the victim hears nothing", input="drop")
firewall("drop-out", "one way: the victim is not heard", output="drop")
firewall("reset-port", "INPUT --dport 7401 REJECT tcp-reset", cuts=False, input=f"tcp dport {PORT} {RESET}")
firewall("reset-in", "INPUT -p tcp REJECT tcp-reset", input=f"meta l4proto tcp {RESET}")
firewall("reset-out", "OUTPUT --dport 7401 REJECT tcp-reset", output=f"tcp dport {PORT} {RESET}")
firewall("reset-both", "reset-in, and what the victim sends is answered with a reset too",
         input=f"meta l4proto tcp {RESET}", output=f"tcp flags & rst == 0 {RESET}")
firewall("icmp-in", "INPUT -p tcp REJECT", input=UNREACHABLE)
firewall("icmp-out", "OUTPUT -p tcp REJECT", output=UNREACHABLE)
firewall("icmp-both", "both of these", input=UNREACHABLE, output=UNREACHABLE)
SYN = "tcp flags & (syn | ack) == syn"
firewall("ufw", "only new connections are rejected, both ways (ufw reject, kube-proxy without endpoints)", cuts=False,
         input=f"{SYN} {UNREACHABLE}", output=f"{SYN} {UNREACHABLE}")


@fault("bridge", "the holder and Raft's leader (or a follower) do not reach each other; the third reaches both")
def bridge(lab, victim, seconds):
    other = next(it for it in [lab.raft_leader(), lab.holder(MEMBERS), *MEMBERS] if it and it != victim)
    lab.nft(victim, "fault", seconds, input=f"ip saddr {lab.ip(other)} drop", output=f"ip daddr {lab.ip(other)} drop")
    time.sleep(seconds)


@fault("flap", "packets vanish for 0.7 s of each 1.4 s")
def flap(lab, victim, seconds):
    for _ in range(round(seconds / 1.4)):
        lab.nft(victim, "fault", 0.7, input="drop", output="drop")
        time.sleep(1.4)


@fault("ssk", "ss -K ends all connections of the victim")
def ssk(lab, victim, seconds):
    run(*lab.on(victim), "ss", "-K", "-t", "state", "established")


@fault("ufw-ssk", "ufw, and then ssk", cuts=True)
def ufw_ssk(lab, victim, seconds):
    lab.nft(victim, "fault", seconds, input=f"{SYN} {UNREACHABLE}", output=f"{SYN} {UNREACHABLE}")
    ssk(lab, victim, 0)
    time.sleep(seconds)


@fault("proxy", "the victim's sidecar, or the balancer, is killed and listens again after that time", cuts=True)
def proxy(lab, victim, seconds):
    name = "lb" if lab.network == "lb" else victim
    successor, began = lab.new_proxy(name), now()
    lab.proxies[name].end()
    time.sleep(max(0, began + seconds - now()))
    successor.order("listen")
    lab.proxies[name] = successor
    return began


@fault("stop", "SIGSTOP", cuts=True)
def stop(lab, victim, seconds):
    lab.live[victim].pause(seconds)


@fault("stop-ssk", "SIGSTOP, and meanwhile the members' hosts end the victim's connections", cuts=True)
def stop_ssk(lab, victim, seconds):
    lab.live[victim].pause(seconds, lambda: [run(*lab.on(it), "ss", "-K", "-t", "dst", lab.ip(victim)) for it in MEMBERS])


@fault("starve", "as with a limit of a cgroup: stopped for 300 ms, then running for 30 ms")
def starve(lab, victim, seconds):
    for _ in range(round(seconds / 0.33)):
        lab.live[victim].pause(0.3)
        time.sleep(0.03)


@fault("freeze", "fsfreeze of a member's file system, as for a snapshot of its volume", cuts=True)
def freeze(lab, victim, seconds):
    lab.disks.freeze(victim, seconds)


def ending(name, about, order=None, is_pod=False):
    @fault(name, about)
    def _(lab, victim, seconds):
        began = now()
        lab.live[victim].end(order)
        if is_pod:
            time.sleep(random.uniform(0.05, 0.2))
            run("ip", "link", "delete", f"v{lab.hosts[victim]}")
        time.sleep(max(0, began + seconds - now()))
        if is_pod:
            lab.add_host(victim)
            if victim in lab.proxies:
                lab.proxies[victim].end()
                lab.start_proxy(victim)
        lab.start(victim)


ending("kill", "SIGKILL, and a restart with the same directory after that time")
ending("pod", "SIGKILL, the interface goes 50 to 200 ms later, and a new process has a new address", is_pod=True)
ending("pod-term", "the same with a clean shutdown", "shutdown", is_pod=True)
ending("shutdown", "a member calls shutdown, and is started again after that time", "shutdown")
ending("return", "the same with a return from main", "return")
ending("panic", "the same with a panic in main", "panic")


@fault("move", "another member becomes Raft's leader")
def move(lab, victim, seconds):
    lab.live[random.choice([it for it in MEMBERS if it != lab.raft_leader()])].order("lead")
    time.sleep(seconds)
