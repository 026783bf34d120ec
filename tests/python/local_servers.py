"""PostgreSQL, ports and waits for the scripts that run replicas on loopback."""

from __future__ import annotations

import os
import secrets
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

# PostgreSQL refuses to run as root.
UNPRIVILEGED = 65534


class Failure(Exception):
    pass


def wait(what: str, condition: Callable[[], bool], seconds: float = 180) -> None:
    until = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > until:
            raise Failure(f"waited {seconds} s for {what}")
        time.sleep(0.5)


def free_ports() -> list[int]:
    """Ports below those of outgoing connections, which could take one before its replica starts."""
    first = 20000 + secrets.randbelow(10000)
    ports = []
    for port in range(first, first + 2000):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        ports.append(port)
    return ports


class Postgres:
    """A running server in a new directory."""

    def __init__(self, directory: Path, port: int, cleanups: ExitStack) -> None:
        of_debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
        programs = os.environ.get("POSTGRES_BIN") or (of_debian and of_debian[-1].parent)
        if not programs:
            raise Failure("install PostgreSQL, or set POSTGRES_BIN to the directory of its initdb")
        self.programs = Path(programs)
        self.directory = directory
        self.port = port
        self.address = f"postgres://postgres@127.0.0.1:{port}/postgres"
        self.user = UNPRIVILEGED if os.geteuid() == 0 else None
        self.is_running = False
        directory.mkdir()
        if self.user:
            os.chown(directory, self.user, -1)
        self.run("initdb", "--no-sync", "--auth=trust", "--username=postgres", "--locale=C")
        self.start()
        cleanups.callback(self.stop, "immediate")

    def run(self, program: str, *arguments: str) -> None:
        command = [str(self.programs / program), "-D", "data", *arguments]
        quiet = subprocess.DEVNULL
        subprocess.run(command, cwd=self.directory, user=self.user, check=True, stdout=quiet)

    def start(self) -> None:
        self.run("pg_ctl", "-l", "log", "-o", f"-h 127.0.0.1 -k '' -p {self.port}", "start")
        self.is_running = True

    def stop(self, mode: str = "fast") -> None:
        if self.is_running:
            self.run("pg_ctl", "-m", mode, "stop")
        self.is_running = False
