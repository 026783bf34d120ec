"""The anchor in a cluster with rules, and in a program with its own client for Kubernetes."""
import json
import re
from contextlib import suppress

from commands import Failure
from manifest import Manifest
from trial import LABEL

OBJECTS = {"Lease": "coordination.k8s.io/v1", "Secret": "v1"}


def anchored(trial):
    trial.needs_leader = False
    return Manifest(trial.settings.examples / "anchored.yaml", trial.namespace)


def logged(trial, pattern):
    with suppress(Failure):  # the container may not exist yet
        text = trial.kubectl("logs", "-l", "app.kubernetes.io/name=counter", "--tail=50")
        return re.search(pattern, text)


def operator(trial):
    """The objects exist beforehand, with fields of others, and the Role may create nothing."""
    manifest = anchored(trial)
    manifest.replace_program("operator:1", ["operator"])
    role = next(it for it in manifest.items if it["kind"] == "Role")
    role["rules"] = [it for it in role["rules"] if "create" not in it["verbs"]]
    uid = trial.kubectl("get", "secret/quorate", "-o", "jsonpath={.metadata.uid}")
    owners = [dict(apiVersion="v1", kind="Secret", name="quorate", uid=uid)]
    team = {"team": "billing"}
    metadata = dict(name="counter-anchor", labels=team, annotations=team, ownerReferences=owners)
    for kind, version in OBJECTS.items():
        trial.create(dict(apiVersion=version, kind=kind, metadata=metadata))
    trial.apply(manifest)

    holder = trial.wait(lambda: logged(trial, "the holder is (.*)"), "no operator leads")[1]
    if holder not in [pod.name for pod in trial.pods()]:
        raise Failure(f"the Lease's holder {holder!r} is no pod")
    read = lambda kind: json.loads(trial.kubectl("get", kind, "counter-anchor", "-o", "json"))
    trial.wait(lambda: read("Secret").get("data"), "there is no backup")
    for kind in OBJECTS:
        found = read(kind)["metadata"]
        found["annotations"].pop("quorate-record", None)
        if found | metadata != found:
            raise Failure(f"the {kind} has lost a field: {found}")


def refused_secret(trial):
    """A policy demands a label on each Secret. The start fails until an operator makes one."""
    rule = dict(apiGroups=[""], apiVersions=["v1"], operations=["*"], resources=["secrets"])
    match = dict(resourceRules=[rule], namespaceSelector={"matchLabels": {LABEL: trial.namespace}})
    check = dict(expression="object == null || has(object.metadata.labels.team)", message="no team")
    policy = "ValidatingAdmissionPolicy"
    head = dict(apiVersion="admissionregistration.k8s.io/v1", metadata={"name": trial.namespace})
    trial.create(dict(head, kind=policy, spec=dict(matchConstraints=match, validations=[check])))
    binding = dict(policyName=trial.namespace, validationActions=["Deny"])
    trial.create(dict(head, kind=f"{policy}Binding", spec=binding))

    def is_in_force():
        with suppress(Failure):
            return not trial.kubectl("create", "secret", "generic", "test", "--dry-run=server")
        return True

    trial.wait(is_in_force, "the policy has no effect")
    trial.apply(anchored(trial))
    trial.wait(lambda: logged(trial, "a policy of the cluster.*no team"), "no pod names the policy")
    if any(pod.is_ready for pod in trial.pods()):
        raise Failure("a pod is ready, and cannot save")
    metadata = dict(name="counter-anchor", labels={"team": "billing"})
    trial.create(dict(apiVersion="v1", kind="Secret", metadata=metadata))
    trial.wait_for_group()
    trial.quorate("config", "set", "saved", "1", "--no-wait")


ALL = [operator, refused_secret]
