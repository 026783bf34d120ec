"""Changes of the manifest, written after a scenario: `rollout+noprobe+cpu100`."""
import inspect
import json
import re

VARIANTS = {}


def variant(function):
    VARIANTS[function.__name__] = function
    return function


def find_variant(word):
    """The function that applies a variant to a manifest, or None."""
    name, digits = re.fullmatch(r"(.*?)(\d*)", word).groups()
    numbers = [int(digits)] if digits else []
    function = VARIANTS.get(name)
    if not function or len(inspect.signature(function).parameters) != 1 + len(numbers):
        return None
    return lambda manifest: function(manifest, *numbers)


@variant
def defaults(manifest):
    manifest.workload.pop("strategy", None)
    manifest.pod.pop("terminationGracePeriodSeconds", None)


@variant
def noprobe(manifest):
    manifest.container.pop("readinessProbe", None)


@variant
def nopublish(manifest):
    manifest.peers.pop("publishNotReadyAddresses", None)


@variant
def podip(manifest):
    source = {"fieldRef": {"fieldPath": "status.podIP"}}
    manifest.container["env"].append({"name": "POD_IP", "valueFrom": source})
    manifest.set_variable("QUORATE_ADVERTISE", "$(POD_IP):7401")


@variant
def recreate(manifest):
    manifest.workload["strategy"] = {"type": "Recreate"}


@variant
def replicas(manifest, count):
    manifest.workload["replicas"] = count


@variant
def expect(manifest, count):
    manifest.set_variable("QUORATE_EXPECT", count)


@variant
def leave(manifest, seconds):
    manifest.set_variable("QUORATE_LEAVE_WITHIN", f"{seconds}s")
    manifest.pod["terminationGracePeriodSeconds"] = seconds + 20


@variant
def anchor(manifest):
    """The trial takes anchored.yaml, with its shipped settings."""


@variant
def permit(manifest, seconds):
    manifest.set_variable("QUORATE_PERMIT", f"{seconds}s")


@variant
def plain(manifest):
    for variable in manifest.container["env"]:
        if variable["name"].startswith("QUORATE_SECRET"):
            manifest.remove_variable(variable["name"])
    manifest.set_variable("QUORATE_PLAINTEXT", "true")
    for volume in manifest.pod.get("volumes", []):
        if "secret" in volume:
            volume["secret"]["optional"] = True


def limit(manifest, resource, amount):
    # Kubernetes refuses a request above the limit.
    manifest.container["resources"]["requests"][resource] = amount
    manifest.container["resources"]["limits"][resource] = amount


@variant
def cpu(manifest, thousandths):
    limit(manifest, "cpu", f"{thousandths}m")


@variant
def memory(manifest, mebibytes):
    limit(manifest, "memory", f"{mebibytes}Mi")


@variant
def freshdns(manifest):
    services = "svc.cluster.local"
    manifest.pod["dnsPolicy"] = "None"
    manifest.pod["dnsConfig"] = {
        "nameservers": ["10.96.0.11"],
        "searches": [f"{manifest.namespace}.{services}", services, "cluster.local"],
        "options": [{"name": "ndots", "value": "5"}],
    }


@variant
def lease(manifest):
    """client-go's election with a Lease of 15 s, in a kube-scheduler that may do nothing else."""
    config = {
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "delayCacheUntilActive": True,
        "leaderElection": {"resourceName": "counter", "resourceNamespace": manifest.namespace},
    }
    rule = {
        "apiGroups": ["coordination.k8s.io"],
        "resources": ["leases"],
        "verbs": ["get", "create", "update"],
    }
    rbac = "rbac.authorization.k8s.io"
    role = {"apiGroup": rbac, "kind": "Role", "name": "lease"}
    account = {"kind": "ServiceAccount", "name": manifest.pod.get("serviceAccountName", "default")}
    manifest.add("v1", "ConfigMap", "lease", data={"config": json.dumps(config)})
    manifest.add(f"{rbac}/v1", "RoleBinding", "lease", roleRef=role, subjects=[account])
    manifest.add(f"{rbac}/v1", "Role", "lease", rules=[rule])
    manifest.pod["automountServiceAccountToken"] = True
    manifest.pod["volumes"].append({"name": "lease", "configMap": {"name": "lease"}})
    manifest.container["volumeMounts"].append({"name": "lease", "mountPath": "/lease"})
    command = ["kube-scheduler", "--config=/lease/config", "--secure-port=0"]
    manifest.replace_program("lease:1", command)
