"""Replicas of `quorate-example-service`, for the scripts that start, replace and kill them."""

from __future__ import annotations

import http.client
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from local_servers import Failure, Postgres, free_ports, wait

KEY = "counter/settings"
VALUE = '{"step":7}'


class Replica(ABC):
    """A process or a container. It keeps its directory and its log when it starts again."""

    name: str

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def send(self, number: signal.Signals) -> None: ...

    @abstractmethod
    def exit_status(self) -> int | None:
        """None while the replica runs."""

    @abstractmethod
    def output(self) -> str: ...

    @abstractmethod
    def passes(self, probe: str) -> bool: ...

    def has_ended(self) -> bool:
        return self.exit_status() is not None

    def check_running(self) -> None:
        if self.has_ended():
            raise Failure(f"{self.name} has ended with status {self.exit_status()}")

    def await_probe(self, probe: str) -> None:
        def has_passed() -> bool:
            self.check_running()
            return self.passes(probe)

        wait(f"{probe} of {self.name}", has_passed)

    def await_clean_end(self) -> None:
        wait(f"the end of {self.name}", self.has_ended)
        if self.exit_status():
            raise Failure(f"{self.name} has stopped with status {self.exit_status()}")

    def tokens(self) -> list[int]:
        """The fencing tokens with which this replica has begun the leader's work."""
        return [int(token) for token in re.findall(r"fencing token (\d+)", self.output())]

    def last_token(self) -> int:
        return max(self.tokens(), default=0)


class Service(ABC):
    """The replicas of one group."""

    def __init__(self) -> None:
        self.all: list[Replica] = []
        self.running: list[Replica] = []

    @abstractmethod
    def command_line(self) -> list[str]:
        """The command `quorate`, with what it needs to reach the running replicas."""

    def quorate(self, *arguments: str) -> str:
        command = [*self.command_line(), "--timeout", "60s", *arguments]
        result = subprocess.run(command, capture_output=True, text=True)
        if result.returncode:
            raise Failure(f"quorate {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return result.stdout

    def save_value(self) -> None:
        """A change of a configuration is also in the saved state when the command returns."""
        self.quorate("config", "set", KEY, VALUE, "--no-wait")

    def check_value(self) -> None:
        value = self.quorate("get", KEY, "--value-only")
        if "".join(value.split()) != VALUE:
            raise Failure(f"{KEY} is {value!r}, and not {VALUE}")

    def await_ready(self) -> None:
        for replica in self.running:
            replica.await_probe("/readyz")

    def await_three_voters(self) -> None:
        def have_answered() -> bool:
            status = subprocess.run([*self.command_line(), "status"], capture_output=True)
            return b"3 of 3 voters answer" in status.stdout

        wait("three voters", have_answered)

    def last_token(self) -> int:
        return max(map(Replica.last_token, self.all), default=0)

    def await_leader(self, after: int) -> None:
        """Waits until a running replica has begun to work with a token above `after`."""

        def has_begun() -> bool:
            for replica in self.running:
                replica.check_running()
            return any(replica.last_token() > after for replica in self.running)

        wait("a leader that works", has_begun)

    def kill(self, replicas: list[Replica]) -> None:
        for replica in replicas:
            replica.send(signal.SIGKILL)
        for replica in replicas:
            wait(f"the end of {replica.name}", replica.has_ended)
        self.running = [replica for replica in self.running if replica not in replicas]

    def restart(self, replicas: list[Replica]) -> None:
        for replica in replicas:
            replica.start()
        self.running = [*self.running, *replicas]

    def stop(self) -> None:
        for replica in self.running:
            replica.send(signal.SIGTERM)
        for replica in self.running:
            replica.await_clean_end()
        self.running = []
        # The panic of a task does not end the process.
        for replica in self.all:
            if "panicked at" in replica.output():
                raise Failure(f"{replica.name} has panicked")

    def check_foundings(self, expected: int) -> None:
        founders = [
            replica.name
            for replica in self.all
            for _ in re.findall("the replica founds a group", replica.output())
        ]
        if len(founders) != expected:
            raise Failure(f"{len(founders)} groups were founded: {', '.join(founders)}")


class Process(Replica):
    """A replica with new loopback ports and an empty directory."""

    def __init__(self, service: LocalService, name: str) -> None:
        self.service = service
        self.name = name
        self.log = service.directory / f"{name}.log"
        self.data = service.directory / name
        self.address = f"127.0.0.1:{service.ports.pop()}"
        self.probe_port = service.ports.pop()

    def command(self) -> list[str]:
        return [self.service.program]

    def variables(self) -> dict[str, str]:
        return {
            **self.service.environment,
            "QUORATE_DATA_DIR": str(self.data),
            "QUORATE_LISTEN": self.address,
            "HTTP_LISTEN": f"127.0.0.1:{self.probe_port}",
        }

    def start(self) -> None:
        command = self.command()
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=self.variables(), stdout=log, stderr=log)
        self.service.cleanups.callback(self.process.wait)
        self.service.cleanups.callback(self.process.kill)

    def send(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def exit_status(self) -> int | None:
        return self.process.poll()

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def passes(self, probe: str) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self.probe_port, timeout=5)
        try:
            connection.request("GET", probe)
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()


class LocalService(Service):
    """Processes with default options, a secret, and an anchor in a temporary PostgreSQL."""

    def __init__(
        self, workspace: Workspace, program: str, cli: str = "", kind: type[Process] = Process
    ) -> None:
        super().__init__()
        self.directory = workspace.directory
        self.cleanups = workspace.cleanups
        self.program = os.path.abspath(program)
        self.cli = cli
        self.kind = kind
        self.ports = free_ports()
        self.secret = secrets.token_hex(32)
        postgres = Postgres(self.directory / "postgres", self.ports.pop(), self.cleanups)
        self.environment = {
            "NO_COLOR": "1",
            "QUORATE_ANCHOR": postgres.address,
            "QUORATE_SECRET": self.secret,
        }

    def command_line(self) -> list[str]:
        endpoints = ",".join(replica.address for replica in self.running)
        variables = [f"QUORATE_SECRET={self.secret}", f"QUORATE_ENDPOINTS={endpoints}"]
        return ["env", "-i", *variables, os.path.abspath(self.cli)]

    def add(self, count: int) -> list[Replica]:
        new = [self.kind(self, f"r{len(self.all) + 1 + index}") for index in range(count)]
        self.all += new
        self.restart(new)
        return new

    def roll(self, surge: int) -> None:
        """Replaces all replicas. As in Kubernetes, no step waits for the end of an old replica."""
        old = list(self.running)
        for first in range(0, len(old), surge):
            leaving = old[first : first + surge]
            for replica in self.add(len(leaving)):
                replica.await_probe("/rolloutz")
            for replica in leaving:
                replica.send(signal.SIGTERM)
                self.running.remove(replica)
        for replica in old:
            replica.await_clean_end()
        self.await_ready()
        self.await_leader(after=max(replica.last_token() for replica in old))


class Workspace:
    """A temporary directory, and what must end with the run. A failure or KEEP=1 keeps the logs."""

    def __init__(self, name: str) -> None:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        self.directory = Path(tempfile.mkdtemp(prefix=f"quorate-{name}-"))
        # PostgreSQL's user has to reach its own directory.
        self.directory.chmod(0o711)
        self.cleanups = ExitStack()

    def __enter__(self) -> Workspace:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.cleanups.close()
        if isinstance(error, Failure):
            sys.exit(f"FAILED: {error}\nlogs: {self.directory}")
        if error or os.environ.get("KEEP"):
            print(f"logs: {self.directory}")
        else:
            shutil.rmtree(self.directory)


@contextmanager
def step(title: str) -> Iterator[None]:
    """Prints how long the block has taken."""
    began = time.monotonic()
    try:
        yield
    except Failure as failure:
        raise Failure(f"{title}: {failure}") from None
    print(f"{title}: {time.monotonic() - began:.1f} s, load {os.getloadavg()[0]:.1f}", flush=True)
