"""Runs a primary and a replica of PostgreSQL under Patroni, which uses the JSON gateway of a group.

Usage: try_patroni.py QUORATE_ETCD DIRECTORY_WITH_PATRONI DIRECTORY_WITH_THE_PROGRAMS_OF_POSTGRESQL
"""

import json
import os
import pwd
import signal
import sys
from pathlib import Path

from group import Group, Trial, Writer, fetch, free_port, output, say, until

if len(sys.argv) != 4:
    sys.exit(__doc__)
PROGRAM, PATRONI, POSTGRES = map(os.path.abspath, sys.argv[1:])
LEASE_S = 20


class Database:
    def __init__(self, trial, group, name):
        self.name, self.rest, self.address = name, f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        settings = {
            "scope": "quorate",
            "name": name,
            # Patroni has to find the added members in the list of members.
            "etcd3": {"url": group.members[0].client},
            "restapi": {"listen": self.rest, "connect_address": self.rest},
            "bootstrap": {"dcs": {"ttl": LEASE_S, "loop_wait": 1, "retry_timeout": 8}, "initdb": ["no-locale", {"auth": "trust"}]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "bin_dir": POSTGRES,
                "data_dir": f"{trial.directory}/{name}",
                "pgpass": f"{trial.directory}/{name}.passwords",
                "listen": self.address,
                "connect_address": self.address,
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "standby"}},
                "parameters": {"unix_socket_directories": trial.directory},
                "basebackup": {"checkpoint": "fast"},
            },
        }
        Path(f"{name}.yml").write_text(json.dumps(settings))
        account = {}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            user = pwd.getpwnam("nobody")
            os.chown(trial.directory, user.pw_uid, user.pw_gid)
            account = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        trial.start(name, [f"{PATRONI}/patroni", f"{name}.yml"], **account)

    def await_role(self, role):
        return json.loads(until(f"{self.name} is the {role}", lambda: fetch(f"http://{self.rest}/{role}")))

    def query(self, text):
        return output(f"{POSTGRES}/psql", "--no-psqlrc", "--tuples-only", f"--command={text}", f"postgres://postgres@{self.address}")

    def await_rows(self, count):
        until(f"{self.name} has all rows", lambda: int(self.query("select count(*) from numbers")) == count)


with Trial() as trial:
    group = Group(trial, PROGRAM, "http")
    group.run(group.members[0])
    group.grow(as_learners=False)
    north = Database(trial, group, "north")
    north.await_role("primary")
    south = Database(trial, group, "south")
    south.await_role("replica")
    say(f"{output(f'{PATRONI}/patroni', '--version')} runs a primary and a replica of PostgreSQL {north.query('show server_version')}")

    north.query("create table numbers (number integer)")
    with Writer(lambda number: north.query(f"insert into numbers values ({number})")) as writer:
        group.disturb(writer, outage_s=LEASE_S + 5)
    assert not writer.failed and north.await_role("primary")["timeline"] == 1, "the primary has stepped down"
    south.await_rows(len(writer.acknowledged))
    say("the primary has kept its role, and the replica has all rows")

    # A killed Patroni cannot give up its key, so the replica has to wait for the end of the lease.
    trial.stop(north.name, signal.SIGKILL)
    os.kill(int(Path(north.name, "postmaster.pid").read_text().split()[0]), signal.SIGQUIT)
    south.await_role("primary")
    until("the new primary writes", lambda: south.query("insert into numbers values (-1)"))
    south.await_rows(len(writer.acknowledged) + 1)
    say("the primary was killed, and the replica has taken over")
