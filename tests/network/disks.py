"""File systems that a scenario can freeze: an ext4 on a loop device for each member.

A process that waits for a frozen file system cannot be killed. So a keeper outside of the
scenario's processes and of the terminal's session freezes and thaws, and completes each order even
if the scenario is killed. The mounts exist only in the namespaces of the keeper and the scenario.
"""
import contextlib, subprocess, tempfile

KEEPER = """
trap '' HUP INT TERM PIPE
for name; do
    mkdir $name
    truncate -s 1G $name.image
    mkfs.ext4 -q $name.image
    mount -o loop $name.image $name
    rm $name.image
done
echo mounted
while read name seconds; do
    mountpoint -q $name
    fsfreeze --freeze $name
    sleep $seconds || true
    fsfreeze --unfreeze $name
    echo thawed
done
"""


@contextlib.contextmanager
def kept_disks(names):
    """Yields the prefix of a scenario's command, its further arguments, and its descriptors."""
    if not names:
        yield [], [], []
        return
    command = ["unshare", "--mount", "sh", "-ec", KEEPER, "keeper", *names]
    options = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
    with tempfile.TemporaryDirectory(prefix="disks-") as directory:
        with subprocess.Popen(command, cwd=directory, **options) as keeper:
            if not keeper.stdout.readline():
                raise RuntimeError("no disks: this needs root, loop devices and e2fsprogs")
            pipes = [keeper.stdin.fileno(), keeper.stdout.fileno()]
            enter = ["nsenter", f"--mount=/proc/{keeper.pid}/ns/mnt"]
            yield enter, ["--disks", directory, *map(str, pipes)], pipes


class Disks:
    """The scenario's connection to the keeper."""

    def __init__(self, directory, orders, answers):
        self.directory = directory
        self.orders = open(int(orders), "w")
        self.answers = open(int(answers))

    def freeze(self, name, seconds):
        print(name, seconds, file=self.orders, flush=True)
        if not self.answers.readline():
            raise RuntimeError(f"the disk of {name} could not be frozen")
