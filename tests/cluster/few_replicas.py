"""Faults that meet one to three replicas with an anchor. anchor_goals.py has their time limits."""
import json
import os
import random
import signal
import time
from contextlib import contextmanager

from commands import Failure, run
from pods import SERVICE
from trial import SAVED

TO_API = "ip daddr 10.96.0.1"
# The kubelet and the observer have the first address of a node's range.
TO_PODS = "ip daddr 10.244.0.0/16 ip daddr & 0.0.0.255 != 0.0.0.1"
FOUNDS = "the replica founds a group"


@contextmanager
def dropping(pods, packets):
    chain = f"chain output {{ type filter hook output priority 0; {packets} drop; }}"
    for pod in pods:
        run(*pod.in_network(), "nft", "-f", "-", stdin=f"table ip fault {{ {chain}; }}\n")
    yield
    for pod in pods:
        run(*pod.in_network(), "nft", "delete table ip fault")


def kill(pod):
    if process := pod.process():
        os.kill(process, signal.SIGKILL)


def leading_pod(trial):
    return next(it for it in trial.pods() if it.name == trial.leader())


def require_one_term(trial):
    if len(trial.observer.terms()) > 1:
        raise Failure("the leader has lost its work")


def foundings(trial):
    return sum(it.text.count(FOUNDS) for it in list(trial.observer.logs.values()))


def require_one_group(trial):
    if foundings(trial) != 1:
        raise Failure(f"the replicas have founded {foundings(trial)} groups")


def api_away(trial):
    trial.start()
    with dropping(trial.pods(), TO_API):
        time.sleep(15)
    time.sleep(15)
    require_one_term(trial)


def api_outage(trial):
    trial.start()
    with dropping(trial.pods(), TO_API):
        time.sleep(45)
        if trial.is_counting() or not all(it.is_ready and not it.restarts for it in trial.pods()):
            raise Failure("the group has served without a permit, or a pod is not ready")
        if SAVED not in trial.quorate("get", "--serializable", "saved"):
            raise Failure("the configuration cannot be read")
    trial.event = time.time()


def long_outage(trial):
    trial.start()
    with dropping(trial.pods(), TO_API):
        time.sleep(120)
        kill(leading_pod(trial))
        time.sleep(120)
    require_one_group(trial)


def restart_without_api(trial):
    trial.start()
    with dropping(trial.pods(), TO_API):
        kill(leading_pod(trial))
        time.sleep(20)
    trial.event = time.time()


def leader_without_api(trial):
    trial.start()
    raft_leader = json.loads(trial.through_anchor("anchor", "show", "--json"))["members"][0]
    with dropping([it for it in trial.pods() if f"{it.address}:7401" == raft_leader], TO_API):
        time.sleep(45)
        if not trial.is_counting():
            raise Failure("the other replica has not taken the saves over")
    require_one_term(trial)
    require_one_group(trial)


def kill_leader(trial):
    trial.start()
    kill(leading_pod(trial))
    time.sleep(10)
    if len(trial.pods()) == 1:
        started = max(it.began for it in trial.observer.lives())
        seconds = max(it.began for it in trial.observer.terms()) - started
        trial.notes["resumed"] = f"{seconds:.1f}s"
        if not 0 < seconds <= 1:
            raise Failure("the only replica has not led within a second of its start")


def lose_standby(trial):
    trial.start()
    for _ in range(7):
        standby = next(it for it in trial.pods() if it.name != trial.leader())
        os.kill(standby.process(), signal.SIGSTOP)
        trial.kubectl("delete", "pod", "--force", standby.name)
        time.sleep(5)
        trial.wait_for_group()
        time.sleep(1 + 2 * random.random())
    require_one_term(trial)


def short_starts(trial):
    """The first process is ended after 30 s, as by a probe during a migration."""
    trial.apply()
    trial.wait(lambda: any(it.process() for it in trial.pods()), "no process")
    time.sleep(30)
    if trial.is_counting():
        raise Failure("the first start has not waited for a permit")
    trial.kubectl("delete", "pods", "--all", "--wait=false")
    began = time.time()
    trial.wait(trial.is_counting, "no leader")
    trial.notes["second"] = f"{time.time() - began:.0f}s"
    if time.time() - began > 15:
        raise Failure("the second start has waited anew")


def canaries(trial):
    trial.start()
    manifest = trial.manifest()
    deployment = next(it for it in manifest.items if it["kind"] == "Deployment")
    deployment["metadata"]["name"] = "green"
    manifest.workload["replicas"] = 2
    labels = {"app.kubernetes.io/name": "green"}
    manifest.workload["selector"]["matchLabels"] = labels
    manifest.workload["template"]["metadata"]["labels"] = labels
    manifest.container["command"] = ["timeout", "--foreground", "--signal=KILL", "10", SERVICE]
    trial.create(deployment)
    time.sleep(100)
    trial.notes["crashes"] = sum(it.restarts for it in trial.pods())
    trial.kubectl("delete", "deployment/green", "--cascade=foreground")


def network_policy(trial):
    trial.start()
    with dropping(trial.pods(), TO_PODS):
        def cut_off():
            return [it for it in trial.pods() if "NetworkPolicy" in it.readyz()[1]]

        [lost] = trial.wait(cut_off, "no pod says that it is cut off")
        [other] = [it for it in trial.pods() if it.name != lost.name]
        status = run(*trial.command, f"--endpoints={other.address}:7401", "status")
        if "vanished or is cut off" not in status:
            raise Failure("the group does not report its lost replica")


def calm(trial):
    trial.start()
    time.sleep(20 * 60)
    require_one_group(trial)


ALL = [api_away, api_outage, long_outage, restart_without_api, leader_without_api, kill_leader]
ALL += [lose_standby, short_starts, canaries, network_policy, calm]
