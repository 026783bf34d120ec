"""What operators and faults do to the examples. README.md has a row for each scenario.

A step that breaks an expectation raises `Failure`. After the last step the trial waits for a steady
leader, and the judge looks for two leaders and for lost data.
"""
import os
import re
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import few_replicas
import guest
import node_faults
import secrecy
import tutorial
from commands import Failure, cluster, run
from manifest import Manifest
from pods import SERVICE
from trial import DNS_CACHE_SECONDS, GAP_SECONDS_MAX, LABEL

# The long ones come first, so that the jobs end at about the same time.
DEFAULT = """new-secret first-secret stranger crash-all dropped-packets crash-at-once scale-8-1-3
    tutorial spread delete-all rollout+noprobe adopt wrong-tag rollout
    start+nopublish drain-2""".split()
TIMED = "rollout"
ROLLOUT_SECONDS_MAX = 25
MISSING_IMAGE = "localhost:5000/missing:1"
MEMBERS = "manifests"
CONSENT = "QUORATE_ACCEPT_DATA_LOSS=true"
SCENARIOS = {}


@dataclass
class Scenario:
    steps: Callable
    keeps_data: bool = True
    manifest: str = "replicas.yaml"
    fault: Callable | None = None


def scenario(**options):
    def register(steps):
        SCENARIOS[steps.__name__.replace("_", "-")] = Scenario(steps, **options)
        return steps

    return register


# The first start.


@scenario()
def start(trial):
    trial.apply()
    if "nopublish" in trial.variants:
        has_advice = partial(trial.observer.has_logged, "publishNotReadyAddresses")
        trial.wait(lambda: trial.is_counting() or has_advice(), "no leader and no advice")
        trial.needs_leader = not has_advice()
        trial.notes["advice"] = "yes" if has_advice() else "no"


def accept_data_loss(trial):
    """Without an anchor, a rollout replaces pods that run no member only with this consent."""
    if not trial.has_anchor and not trial.has_lease:
        trial.kubectl("set", "env", trial.workload, CONSENT)
    trial.wait_for_rollout()


def follow_advice(trial):
    """Checks that the first new pod stops the rollout and names the way out, and takes that way."""

    def has_advice():
        return any(CONSENT in pod.readyz()[1] for pod in trial.pods() if pod.is_running)

    if not trial.has_anchor and not trial.has_lease and "noprobe" not in trial.variants:
        was_ready = set(trial.observer.ever_ready)
        trial.wait(has_advice, "no probe has named the way out")
        time.sleep(DNS_CACHE_SECONDS + 10)
        if trial.observer.ever_ready - was_ready:
            raise Failure("a pod without a group became ready")
    accept_data_loss(trial)


def wait_for_addresses(trial, count):
    trial.wait(lambda: sum(bool(pod.address) for pod in trial.pods()) == count, "no addresses")


@scenario()
def stuck_pod(trial):
    labels = trial.manifest().selector()
    trial.kubectl("wait", "--for=create", "serviceaccount/default")
    trial.kubectl("run", "stuck", f"--image={MISSING_IMAGE}", f"--labels={labels}")
    wait_for_addresses(trial, 1)
    trial.apply()


@scenario()
def wrong_tag(trial):
    manifest = trial.manifest()
    manifest.container["image"] = MISSING_IMAGE
    trial.apply(manifest)
    wait_for_addresses(trial, manifest.workload["replicas"])
    trial.apply()
    follow_advice(trial)


@scenario()
def adopt(trial):
    manifest = trial.manifest()
    manifest.replace_program("pause:1", ["pause"])
    trial.apply(manifest)
    trial.wait_for_rollout()
    trial.apply()
    follow_advice(trial)


# Operations.


@scenario()
def rollout(trial):
    trial.start()
    seconds = trial.restart()
    trial.notes["rollout"] = f"{seconds:.1f}s"
    if trial.name == TIMED and seconds > ROLLOUT_SECONDS_MAX:
        trial.complaints.append(f"the rollout took more than {ROLLOUT_SECONDS_MAX} s")


@scenario()
def spread(trial):
    trial.apply()
    trial.wait_for_group()
    placements = []
    for number in range(3):
        if number > 0:
            trial.restart()
        placements.append(trial.placement())
        trial.notes["placements"] = ",".join(placements)
        if len(set(placements[-1])) < 3:
            raise Failure("the pods are on fewer than three hosts")


def scale(trial, counts):
    trial.start()
    for count in counts:
        trial.scale(count)
        trial.wait_for_rollout()
        trial.wait_for_leaving_pods()
        if count == 1:
            trial.wait_for_steady_state()


SCENARIOS["tutorial"] = Scenario(tutorial.follow)
SCENARIOS["new-secret"] = Scenario(secrecy.new_secret)
SCENARIOS["first-secret"] = Scenario(secrecy.first_secret)
SCENARIOS["stranger"] = Scenario(secrecy.stranger)
SCENARIOS["scale-8-1-3"] = Scenario(partial(scale, counts=[8, 1, 3]))
SCENARIOS["scale-0-3"] = Scenario(partial(scale, counts=[0, 3]), keeps_data=False)


@scenario()
def delete_all(trial):
    trial.start()
    trial.kubectl("delete", "pods", "-l", trial.manifest().selector(), "--timeout=600s")


@scenario()
def force_1(trial):
    trial.start()
    trial.kubectl("delete", "pod", "--force", trial.leader())


@scenario()
def force_2(trial):
    trial.start()
    trial.kubectl("delete", "pods", "--force", *[pod.name for pod in trial.pods()[:2]])


@scenario(keeps_data=False)
def force_all(trial):
    trial.start()
    trial.kubectl("delete", "pods", "--force", "--all")


def lose(trial, count):
    """Ends pods with their directories, the leader first. A deletion alone would send SIGTERM."""
    trial.start()
    leader = trial.leader()
    pods = sorted(trial.pods(), key=lambda pod: pod.name != leader)[:count]
    trial.victims = {pod.name for pod in pods}
    for pod in pods:
        os.kill(pod.process("kube-scheduler" if trial.has_lease else SERVICE), signal.SIGSTOP)
    trial.kubectl("delete", "pods", "--force", *trial.victims)
    time.sleep(GAP_SECONDS_MAX)


SCENARIOS["lose-1"] = Scenario(partial(lose, count=1))
SCENARIOS["lose-2"] = Scenario(partial(lose, count=2))


# The anchor.


@scenario()
def conformance(trial):
    trial.needs_leader = False
    run(trial.settings.programs / "check-kubernetes-anchor", trial.namespace)


@scenario()
def large_config(trial):
    trial.needs_leader = False
    run(trial.settings.programs / "check-kubernetes-anchor", trial.namespace, trial.directory)


@scenario()
def gain_anchor(trial):
    trial.apply()
    trial.wait_for_group()
    for peers in ["counter-peers:7401", ""]:
        manifest = Manifest(trial.settings.examples / "anchored.yaml", trial.namespace)
        manifest.workload["replicas"] = 3
        manifest.set_variable("QUORATE_PEERS", peers)
        trial.apply(manifest)
        trial.wait_for_group()
        trial.wait_for_leaving_pods()
    trial.scale(0)
    trial.wait_for_rollout()
    trial.wait_for_leaving_pods()
    trial.scale(1)
    trial.wait_for_rollout()


for steps in few_replicas.ALL + guest.ALL:
    scenario()(steps)


# Bad releases, each of which is undone.


def release_behind(trial, prefix):
    """Applies a release in which `prefix` starts the program, and returns the program's name."""
    manifest = trial.manifest()
    command = manifest.container.get("command", [SERVICE])
    manifest.container["command"] = prefix + command
    trial.apply(manifest)
    return command[0]


def check_that_rollout_stops(trial, old_pods, seconds):
    restarts = {pod.uid: pod.restarts for pod in old_pods}
    began = time.time()

    def has_new_pod_run():
        return any(it.is_running or it.restarts for it in trial.pods() if it.uid not in restarts)

    trial.wait(has_new_pod_run, "no new pod has run")
    for _ in range(seconds):
        time.sleep(1)
        if trial.observer.ever_ready - restarts.keys():
            raise Failure("a pod of the bad release became ready")
        working = {pod.uid: pod.restarts for pod in trial.pods() if pod.is_ready}
        if not restarts.items() <= working.items():
            raise Failure("an old pod was deleted, has restarted or is not ready")
        if trial.gap_since(began) > GAP_SECONDS_MAX:
            raise Failure("the old pods have stopped counting")
    trial.notes["held"] = f"{seconds}s"


@scenario()
def crash_at_once(trial):
    trial.apply()
    trial.wait_for_group()
    old_pods = trial.pods()
    trial.kubectl("set", "env", trial.workload, "HTTP_LISTEN=wrong")
    check_that_rollout_stops(trial, old_pods, DNS_CACHE_SECONDS + 10)
    trial.undo()


@scenario()
def refused_config(trial):
    trial.start()
    trial.quorate("config", "set", "counter/settings", '{"step":2}', "--wait")
    old_pods = trial.pods()
    trial.kubectl("set", "env", trial.workload, "STEP_MAX=1")
    check_that_rollout_stops(trial, old_pods, DNS_CACHE_SECONDS + 10)
    if "above STEP_MAX" not in trial.quorate("get", "--prefix", "quorate/config-use/"):
        raise Failure("the new pod does not report its refusal")
    trial.undo()


@scenario()
def dropped_packets(trial):
    trial.start()
    old_pods = trial.pods()
    # The rules are in the old pods, so they apply from the first packet of a new pod.
    # The kubelet and the observer send from the first address of a node's range.
    allowed = ", ".join(pod.address for pod in old_pods)
    rules = f"""table ip release {{
        chain input {{
            type filter hook input priority 0
            ip saddr {{ {allowed} }} accept
            ip saddr & 0.0.0.255 == 0.0.0.1 accept
            ip saddr 10.244.0.0/16 counter drop
        }}
    }}
    """
    for pod in old_pods:
        run(*pod.in_network(), "nft", "-f", "-", stdin=rules)
    trial.kubectl("rollout", "restart", trial.workload)
    check_that_rollout_stops(trial, old_pods, 2 * DNS_CACHE_SECONDS)
    listed = "".join(run(*pod.in_network(), "nft", "list", "ruleset") for pod in old_pods)
    trial.notes["dropped"] = sum(map(int, re.findall(r"packets (\d+)", listed)))
    if not trial.notes["dropped"]:
        raise Failure("the new pod has sent no packet to the group")
    trial.undo()


def crash_loops(trial):
    return sum(pod.restarts >= 2 and not pod.is_running for pod in trial.pods())


@scenario(keeps_data=False)
def crash_later(trial):
    trial.start()
    release_behind(trial, ["timeout", "--foreground", "--signal=KILL", "60"])
    trial.wait_for_rollout()
    trial.wait(lambda: crash_loops(trial) >= 2, "no two pods were down at once", factor=4)
    trial.kubectl("rollout", "undo", trial.workload)
    accept_data_loss(trial)


@scenario(keeps_data=False)
def crash_all(trial):
    trial.apply()
    trial.wait_for_group()
    program = release_behind(trial, ["bash", "-c", '[ ! -e /data/crash ] && exec "$@"', "-"])
    trial.wait_for_group()
    trial.wait_for_leaving_pods()
    trial.settle()
    pods = trial.pods()
    for pod in pods:
        (pod.data_directory() / "crash").touch()
        os.kill(pod.process(program), signal.SIGKILL)
    trial.wait(lambda: crash_loops(trial) == len(pods), "no crash loop")
    trial.kubectl("rollout", "undo", trial.workload)
    follow_advice(trial)


# Runs the service, and kills it as soon as its own member has the harmful value.
# Like `App::config`, it takes the member's copy only after two seconds.
CRASH_AT_BAD_VALUE = """
coproc { read; }
sleep() { read -t $1 -u $COPROC; }  # the image lacks that program
"$@" &
trap 'kill $!; wait $!; exit' TERM
# A service reads its value also without a group, and the command does not. So keep the last one.
is_harmful() {
    value=$(quorate get mode --serializable 2> /dev/null) && echo "$value" > /data/mode
    [[ -e /data/mode && $(< /data/mode) == *harmful* ]]
}
sleep 2
until is_harmful; do sleep 1; done
kill -KILL $!
exit 1
"""


@scenario(keeps_data=False)
def bad_value(trial):
    release_behind(trial, ["bash", "-c", CRASH_AT_BAD_VALUE, "-"])
    trial.wait_for_group()
    trial.settle()
    with suppress(Failure):  # the pods can crash before they answer
        trial.quorate("config", "set", "mode", '"harmful"', "--no-wait")
    trial.wait(lambda: crash_loops(trial) == len(trial.pods()), "no crash loop")
    began = time.monotonic()
    trial.through_anchor("config", "set", "mode", '"good"', f"--keep-in={trial.directory}")
    trial.notes["command"] = f"{time.monotonic() - began:.0f}s"
    # Until now the value has killed each process that could lead.
    trial.event = time.time()
    trial.wait_for_group()
    if "good" not in trial.quorate("config", "get", "mode"):
        raise Failure("the pods lack the new value")


# The StatefulSet, with a local volume on each node.


def create_volume(trial, member, suffix="first"):
    name = f"{trial.namespace}-{member}-{suffix}"
    path = f"/var/lib/volumes/{name}"
    cluster("node-exec", member + 1, "mkdir", "-p", path)
    host = {"key": "kubernetes.io/hostname", "operator": "In", "values": [f"node{member + 1}"]}
    metadata = {"name": name, "labels": {LABEL: trial.namespace}}
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "8Gi"},
        "local": {"path": path},
        "claimRef": {"namespace": trial.namespace, "name": f"data-quorate-{member}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
    }
    trial.create(dict(apiVersion="v1", kind="PersistentVolume", metadata=metadata, spec=spec))


def create_volumes(trial):
    for member in range(3):
        create_volume(trial, member)


@scenario(manifest=MEMBERS)
def members_rollout(trial):
    create_volumes(trial)
    rollout(trial)


@scenario(manifest=MEMBERS)
def members_delete_all(trial):
    create_volumes(trial)
    delete_all(trial)


@scenario(manifest=MEMBERS)
def members_volume(trial):
    def advice():
        text = "".join(pod.readyz()[1] for pod in trial.pods() if pod.name == "quorate-1")
        return re.search(r"quorate replace [^`]*", text)

    create_volumes(trial)
    trial.start()
    create_volume(trial, 1, "second")
    trial.kubectl("delete", "pvc/data-quorate-1", "--wait=false")
    trial.kubectl("delete", "pod/quorate-1", "--timeout=120s")
    command = trial.wait(advice, "/readyz has recommended no command").group()
    trial.kubectl("exec", "quorate-0", "--", *command.split())
    trial.wait_for_rollout()


# Faults of node 3.


def replicas_meet_fault(trial, count):
    nodes = ["node3"] * count + ["node1", "node2"]
    wanted = trial.manifest().workload["replicas"]
    trial.apply()
    trial.wait(lambda: len(trial.pods()) == wanted, "no pods")
    for pod, node in zip(trial.pods(), nodes):
        binding = {"metadata": {"name": pod.name}, "target": {"name": node}}
        trial.create(dict(apiVersion="v1", kind="Binding", **binding))
    trial.placed.set()
    trial.wait_for_group()
    trial.settle()
    meet_fault(trial)


def members_meet_fault(trial):
    trial.placed.set()
    create_volumes(trial)
    trial.start()
    meet_fault(trial)


def meet_fault(trial):
    trial.notes["before"] = trial.placement()
    trial.prepared.set()
    trial.fault_over.wait()


def register_fault(pattern, fault):
    members = Scenario(members_meet_fault, manifest=MEMBERS, fault=fault)
    SCENARIOS[pattern.format("members")] = members
    for count in [1, 2, 3]:
        steps = partial(replicas_meet_fault, count=count)
        keeps_data = count < 3 or fault is node_faults.drain
        SCENARIOS[pattern.format(count)] = Scenario(steps, keeps_data, fault=fault)


register_fault("drain-{}", node_faults.drain)
register_fault("kill-{}", node_faults.kill)
register_fault("gone-{}", node_faults.gone)
register_fault("cut-{}", node_faults.cut)
register_fault("cut-{}-forced", node_faults.cut_and_force)
