"""The scenarios about the group's secret."""
import secrets
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from commands import Failure
from variants import plain

# Prints the packets of a pod's own interfaces, until its standard input ends.
CAPTURE = """
import select, socket, sys
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
print(flush=True)
while packets in select.select([packets, sys.stdin], [], [])[0]:
    sys.stdout.buffer.write(packets.recv(65536))
"""


@contextmanager
def writing(trial):
    """Writes once a second during the block, and fails if a write fails or is lost."""
    done = threading.Event()

    def write():
        count = 0
        while not done.wait(1):
            trial.quorate("put", f"written/{count}", "x")
            count += 1
        return count

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
    trial.notes["writes"] = writer.result()
    if trial.quorate("export", "written/").count("written/") != writer.result():
        raise Failure("a write is lost")


def new_secret(trial):
    trial.start()
    new = secrets.token_hex(32)
    with writing(trial):
        for values in [(new, trial.secret), (new,)]:
            trial.set_secrets(*values)
            trial.restart()
            trial.wait_for_leaving_pods()


def first_secret(trial):
    """Moves a group from plain text to a secret."""
    with_secret = trial.command[-1]
    before, between = trial.manifest(), trial.manifest()
    plain(before)
    between.set_variable("QUORATE_TLS_OPTIONAL", "true")
    trial.command[-1] = "--plaintext"
    trial.apply(before)
    trial.wait_for_group()
    if not capture_shows_write(trial):
        raise Failure("the capture does not show even plain text")
    with writing(trial):
        for manifest in [between, trial.manifest()]:
            trial.apply(manifest)
            trial.wait_for_rollout()
            trial.wait_for_leaving_pods()
            trial.command[-1] = with_secret


def capture_shows_write(trial):
    path = trial.directory / "capture"
    command = [*trial.pods()[0].in_network(), sys.executable, "-c", CAPTURE]
    with open(path, "wb") as file, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file):
        trial.wait(lambda: path.stat().st_size, "the capture has not begun")
        trial.quorate("put", "captured-key", "captured-value")
        time.sleep(3)
    packets = path.read_bytes()
    if len(packets) < 1000:
        raise Failure("the capture has no traffic")
    return b"captured-" in packets or b"counter/value" in packets


def stranger(trial):
    """A rollout adds a pod with another secret, and then one without any."""
    trial.start()
    if capture_shows_write(trial):
        raise Failure("a capture has a key or a value")
    other, without = trial.manifest(), trial.manifest()
    other.set_variable("QUORATE_SECRET", secrets.token_hex(32))
    plain(without)
    members = trial.pods()
    known = {pod.name for pod in members}
    for manifest, cause in [(other, "another secret"), (without, "encrypted there")]:
        trial.apply(manifest)
        is_new = lambda pod: pod.name not in known and pod.is_running
        pod = trial.wait(lambda: next(filter(is_new, trial.pods()), None), "no new pod")
        known.add(pod.name)
        for call in [["get", "counter/value"], ["put", "counter/value", "0"]]:
            expect_refusal(trial, pod, [f"--endpoints={members[0].address}:7401", *call], cause)
        time.sleep(20)
        if pod.readyz()[0] == 200 or f"{pod.address}:" in trial.quorate("members"):
            raise Failure("a pod without the secret has joined")
        if {it.name for it in trial.pods() if it.is_ready} != {it.name for it in members}:
            raise Failure("the rollout has gone on")
        if any(term.holder == pod.name for term in trial.observer.terms()):
            raise Failure("a pod without the secret has led")
    trial.apply()
    trial.wait_for_rollout()


def expect_refusal(trial, pod, arguments, cause):
    try:
        trial.kubectl("exec", pod.name, "--", "quorate", *arguments)
    except Failure as failure:
        if cause not in str(failure):
            raise
    else:
        raise Failure("a pod without the secret was served")
