"""The objects of a file or directory of manifests, with names for the parts that tests change."""
import functools
import json

from commands import kubectl


@functools.cache
def as_json(path):
    return kubectl("create", "--dry-run=client", "-f", path, "-o", r'jsonpath={@}{"\n"}')


class Manifest:
    def __init__(self, path, namespace):
        self.namespace = namespace
        self.items = [json.loads(line) for line in as_json(path).splitlines()]
        for item in self.items:
            item["metadata"]["namespace"] = namespace
        by_kind = {item["kind"]: item for item in self.items}
        workload = by_kind.get("StatefulSet") or by_kind["Deployment"]
        self.kind = workload["kind"].lower()
        self.name = workload["metadata"]["name"]
        self.workload = workload["spec"]
        self.pod = self.workload["template"]["spec"]
        self.container = self.pod["containers"][0]
        self.peers = by_kind.get("Service", {}).get("spec", {})

    def text(self):
        return json.dumps({"apiVersion": "v1", "kind": "List", "items": self.items}, indent=2)

    def selector(self):
        labels = self.workload["selector"]["matchLabels"]
        return ",".join(f"{name}={value}" for name, value in labels.items())

    def add(self, version, kind, name, **fields):
        self.items.insert(0, dict(apiVersion=version, kind=kind, metadata={"name": name}, **fields))

    def remove_variable(self, name):
        self.container["env"] = [it for it in self.container["env"] if it["name"] != name]

    def set_variable(self, name, value):
        self.remove_variable(name)
        self.container["env"].append({"name": name, "value": str(value)})

    def replace_program(self, image, command):
        self.container["image"] = image
        self.container["command"] = command
        for probe in ["readinessProbe", "livenessProbe", "startupProbe"]:
            self.container.pop(probe, None)
