"""A group of quorate-etcd that grows by `member add`, and the faults that each trial puts it through."""

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

PATIENCE_S = 120
FAILURES = (OSError, subprocess.SubprocessError)


def say(text):
    print(time.strftime("%T"), text, flush=True)


def output(*command, **options):
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=PATIENCE_S, **options).stdout.strip()


def fetch(request, tls=None):
    with urllib.request.urlopen(request, timeout=30, context=tls) as answer:
        return answer.read().decode()


def until(what, probe):
    """Returns the first true result of `probe`."""
    deadline, last = time.monotonic() + PATIENCE_S, None
    while time.monotonic() < deadline:
        try:
            if last := probe():
                return last
        except FAILURES as error:
            last = getattr(error, "stderr", error)
        time.sleep(0.25)
    sys.exit(f"still waiting until {what}: {last}")


def free_port():
    # The closed connection keeps the system from giving the port to another socket for a minute.
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        server.accept()[0].close()
        return server.getsockname()[1]


class Trial:
    """Works in a temporary directory, and ends its processes, the last one first. After a failure, the directory stays."""

    def __enter__(self):
        self.directory, self.processes = tempfile.mkdtemp(prefix="quorate-trial-"), {}
        os.chdir(self.directory)
        # The caller's settings must not lead a tool to another group or database.
        for name in [it for it in os.environ if it.startswith(("ETCD", "KUBE", "PATRONI", "PG"))]:
            del os.environ[name]
        os.environ["no_proxy"] = os.environ["NO_PROXY"] = "*"
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
        return self

    def __exit__(self, _, error, __):
        for process in reversed(self.processes.values()):
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(30)
            process.kill()
        if error:
            print(getattr(error, "stderr", ""), f"The logs are in {self.directory}", file=sys.stderr)
        else:
            shutil.rmtree(self.directory)

    def start(self, name, command, **options):
        with open(f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, **options)

    def stop(self, name, how):
        self.processes[name].send_signal(how)
        return self.processes[name].wait(PATIENCE_S)


class Member:
    def __init__(self, number, scheme):
        self.name, self.host = f"member{number}", f"127.0.0.{number + 1}"
        self.client, self.peer = (f"{scheme}://{self.host}:{free_port()}" for _ in range(2))
        self.probes = f"http://{self.host}:{free_port()}"
        self.flags, self.variables = [], {"ETCD_NAME": self.name}

    def is_leader(self):
        return "\netcd_server_is_leader 1" in fetch(f"{self.probes}/metrics")


class Group:
    def __init__(self, trial, program, scheme, etcdctl_flags=()):
        self.trial, self.program = trial, program
        self.members = [Member(number, scheme) for number in (1, 2, 3)]
        self.etcdctl = ["etcdctl", f"--endpoints={self.members[0].client}", *etcdctl_flags]

    def start(self, member):
        urls = [f"--listen-client-urls={member.client}", f"--listen-peer-urls={member.peer}", f"--listen-metrics-urls={member.probes}"]
        self.trial.start(member.name, [self.program, *member.flags, *urls], env=os.environ | member.variables)

    def await_ready(self, member):
        until(f"{member.name} is ready", lambda: fetch(f"{member.probes}/readyz"))

    def run(self, member):
        self.start(member)
        self.await_ready(member)

    def grow(self, as_learners):
        """Starts the second and the third member with the variables that `member add` prints."""
        for member in self.members[1:]:
            printed = output(*self.etcdctl, "member", "add", member.name, f"--peer-urls={member.peer}", f"--learner={as_learners}")
            member.variables = dict(re.findall(r'(ETCD_\w+)="(.*)"', printed))
            self.start(member)
            if as_learners:
                until(f"{member.name} is promoted", lambda: output(*self.etcdctl, "member", "promote", printed.split()[1]))
            self.await_ready(member)
        listed = json.loads(output(*self.etcdctl, "member", "list", "--write-out=json"))["members"]
        assert [it.get("isLearner", False) for it in listed] == [False] * 3, listed
        say("the group has grown from one voter to three")

    def disturb(self, writer, outage_s):
        """Kills the leader for `outage_s`, and then restarts each member. Writes have to succeed after each step."""
        leader = until("a member leads", lambda: next(filter(Member.is_leader, self.members), None))
        self.trial.stop(leader.name, signal.SIGKILL)
        time.sleep(outage_s)
        writer.await_progress()
        self.run(leader)
        say(f"the leader was killed, and was down for {outage_s} s: {writer}")
        for member in self.members:
            assert self.trial.stop(member.name, signal.SIGTERM) == 0, f"{member.name} has failed"
            self.run(member)
            writer.await_progress()
        say(f"each member was restarted: {writer}")


class Writer(threading.Thread):
    """Calls `write` with rising numbers, up to ten times a second, and notes the results."""

    def __init__(self, write):
        super().__init__()
        self.write, self.acknowledged, self.failed, self.ended = write, [], [], threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.ended.set()
        self.join()

    def __str__(self):
        return f"{len(self.acknowledged)} writes acknowledged, {len(self.failed)} failed"

    def run(self):
        while not self.ended.wait(0.1):
            number = len(self.acknowledged) + len(self.failed)
            try:
                self.write(number)
                self.acknowledged.append(number)
            except FAILURES as error:
                self.failed.append(error)

    def await_progress(self):
        goal = len(self.acknowledged) + 20
        until("writes succeed", lambda: len(self.acknowledged) >= goal)
