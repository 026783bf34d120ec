"""Faults of node 3. Trials with the same fault run side by side, and meet it together.

Each fault is a context manager. The trials check their results inside of it, and the node is
repaired afterwards.
"""
import time
from contextlib import contextmanager

from commands import cluster, kubectl

ALL_NODES = "--selector=kubernetes.io/hostname"
# Kubernetes replaces the pods of a silent node after about 50 s + 300 s.
EVICTION_SECONDS = 360


def run_with_fault(fault, trials, start):
    # The scheduler finds no node, so a trial can place its pods without a change of the manifest.
    kubectl("cordon", ALL_NODES)
    results = [start(trial) for trial in trials]
    try:
        for trial in trials:
            trial.placed.wait()
        kubectl("uncordon", ALL_NODES)
        for trial in trials:
            trial.prepared.wait()
        for trial in trials:
            trial.event = time.time()
            if fault is not drain:
                trial.victims = {pod.name for pod in trial.pods() if pod.node == "node3"}
        with fault():
            finish(trials, results)
        kubectl("wait", "--for=create", "node/node3", "--timeout=120s")
        kubectl("wait", "--for=condition=Ready", "node/node3", "--timeout=120s")
    except Exception as error:
        if all(result.done() for result in results):
            raise
        for trial in trials:
            trial.complaints.append(str(error))
        finish(trials, results)


def finish(trials, results):
    for trial in trials:
        trial.fault_over.set()
    for result in results:
        result.result()


@contextmanager
def drain():
    try:
        kubectl("drain", "node3", "--delete-emptydir-data", "--force", "--timeout=240s")
        yield
    finally:
        kubectl("uncordon", "node3")


@contextmanager
def between(damage, repair):
    cluster(damage, 3)
    try:
        yield
    finally:
        cluster(repair, 3)


@contextmanager
def kill():
    with between("node-kill", "node-start"):
        time.sleep(EVICTION_SECONDS)
        yield


@contextmanager
def gone():
    with between("node-kill", "node-start"):
        time.sleep(30)
        kubectl("delete", "node/node3")
        time.sleep(60)  # Kubernetes deletes the pods of a missing node after 40 to 60 s
        yield


@contextmanager
def cut():
    with between("node-cut", "node-mend"):
        time.sleep(EVICTION_SECONDS + 60)
    yield


@contextmanager
def cut_and_force():
    with between("node-cut", "node-mend"):
        kubectl("wait", "--for=condition=Ready=Unknown", "node/node3", "--timeout=120s")
        kubectl("delete", "pods", "-A", "--field-selector=spec.nodeName=node3", "--force")
        time.sleep(120)  # a second group needs the end of the DNS caches
    yield
