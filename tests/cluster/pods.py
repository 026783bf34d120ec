"""A pod as Kubernetes reports it, and its processes and files as the host sees them.

The host's view is true also if the node is disconnected, or the pod was deleted by force.
"""
import functools
import os
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

STATE = Path(os.environ["CLUSTER_DIR"])
SERVICE = "quorate-example-service"


@functools.cache
def cluster_cgroup():
    directories = (STATE / "control.cgroups").read_text().splitlines()
    return next(Path(it) for it in directories if it.startswith("/sys/fs/cgroup/pids/"))


def find_process(cgroups, program):
    """The id of a process of `program` in those cgroups of the cluster that match a pattern."""
    with suppress(OSError):  # a cgroup or a process can end at any moment
        for file in cluster_cgroup().glob(f"{cgroups}/cgroup.procs"):
            for pid in file.read_text().split():
                with suppress(OSError):
                    if Path(f"/proc/{pid}/exe").readlink().name == program:
                        return int(pid)
    return None


class Pod:
    def __init__(self, item):
        status = item["status"]
        container = item["spec"]["containers"][0]
        reported = status.get("containerStatuses", [{}])[0]
        conditions = {it["type"]: it["status"] for it in status.get("conditions", [])}
        self.name = item["metadata"]["name"]
        self.uid = item["metadata"]["uid"]
        self.node = item["spec"].get("nodeName")
        self.address = status.get("podIP")
        self.ports = {it["name"]: it["containerPort"] for it in container.get("ports", [])}
        self.is_deleted = "deletionTimestamp" in item["metadata"]
        self.is_ready = conditions.get("Ready") == "True"
        self.is_running = "running" in reported.get("state", {})
        self.restarts = reported.get("restartCount", 0)
        level = "" if status.get("qosClass") == "Guaranteed" else "*/"
        self.cgroups = f"cluster-{self.node}-*/kubepods/{level}pod{self.uid}/*"

    def process(self, program=SERVICE):
        return find_process(self.cgroups, program)

    def in_network(self):
        """The prefix of a command that runs in the pod's network namespace."""
        return ["nsenter", f"--net=/proc/{self.process('pause')}/ns/net"]

    def in_node_network(self):
        pid = find_process(f"cluster-{self.node}-*", "pause")
        return ["nsenter", f"--net=/proc/{pid}/ns/net"]

    def data_directory(self):
        volumes = STATE / self.node / "lib/kubelet/pods" / self.uid / "volumes"
        return volumes / "kubernetes.io~empty-dir/data"

    def readyz(self):
        """The status and the text of /readyz, whichever path the readiness probe has."""
        if self.address:
            connection = HTTPConnection(self.address, self.ports["http"], timeout=2)
            with closing(connection), suppress(OSError, HTTPException):
                connection.request("GET", "/readyz")
                response = connection.getresponse()
                return response.status, response.read().decode()
        return None, ""
