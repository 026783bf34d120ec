"""One run of one scenario in a namespace of its own, with the steps that scenarios share."""
import json
import os
import random
import secrets
import threading
import time
import traceback
from contextlib import ExitStack, contextmanager

import anchor_goals
import judge
from commands import Failure, Watch, kubectl, run, wait_for
from manifest import Manifest
from observer import Observer
from variants import find_variant

LABEL = "scenario"  # marks the namespaces and volumes of trials
DNS_CACHE_SECONDS = 30
# The counter runs if it has had no longer gap in the last STEADY_SECONDS.
GAP_SECONDS_MAX = 4
STEADY_SECONDS = 10
SAVED = "314159"


class Trial:
    def __init__(self, settings, scenario, name, run):
        self.settings = settings
        self.scenario = scenario
        self.name = name
        self.run = run
        self.variants = name.split("+")[1:]
        self.has_lease = "lease" in self.variants
        self.has_anchor = "anchor" in self.variants and not self.has_lease
        self.has_saved = False
        # When the scenario has begun to disturb the pods, and the pods that it has taken away.
        self.event = time.time()
        self.victims = set()
        self.disturbed = 0  # when all pods of the first start were ready
        self.namespace = f"{name.replace('+', '-')[:50]}-{random.getrandbits(24):06x}"
        self.directory = settings.out / f"{name}.{run}"
        self.columns = {}
        self.notes = {}
        self.complaints = []
        self.needs_leader = True
        self.applied = time.time()
        # node_faults.py coordinates the trials of one fault with these events.
        self.placed = threading.Event()
        self.prepared = threading.Event()
        self.fault_over = threading.Event()

    def perform(self):
        with self.complaining(), ExitStack() as cleanup:
            self.set_up(cleanup)
            with self.complaining():
                self.scenario.steps(self)
                if self.needs_leader:
                    self.wait_for_steady_state()
            self.evaluate()
        self.placed.set()
        self.prepared.set()

    def line(self):
        verdict = "FAIL" if self.complaints else "ok"
        columns = self.columns | self.notes | {"load": f"{os.getloadavg()[0]:.0f}"}
        figures = " ".join(f"{name}={value}" for name, value in columns.items())
        reasons = "".join(f"; {it}" for it in self.complaints)
        return f"{verdict:4} {self.directory.name:24} {figures}{reasons}"

    @contextmanager
    def complaining(self):
        try:
            yield
        except Failure as failure:
            self.complaints.append(str(failure))
        except Exception as error:
            traceback.print_exc()
            self.complaints.append(f"the test itself has failed: {error!r}")

    def set_up(self, cleanup):
        logs = self.directory / "pods"
        logs.mkdir(parents=True)
        metadata = {"name": self.namespace, "labels": {LABEL: self.namespace}}
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        cleanup.callback(self.tear_down)
        self.secret = secrets.token_hex(32)
        self.set_secrets(self.secret)
        manifest = self.manifest()
        has_secret = "QUORATE_SECRET" in manifest.text()
        flag = f"--secret-file={self.directory / 'secret'}" if has_secret else "--plaintext"
        self.command = [self.settings.programs / "quorate", flag]
        self.observer = Observer(self.namespace, logs, self.command, self.has_lease)
        cleanup.callback(self.observer.close)
        self.workload = f"{manifest.kind}/{manifest.name}"
        self.workloads = Watch(f"/apis/apps/v1/namespaces/{self.namespace}/{manifest.kind}s")
        cleanup.callback(self.workloads.close)

    def tear_down(self):
        (self.directory / "end").write_text(self.kubectl("get", "pods,events", "-o", "wide"))
        self.kubectl("delete", "namespace,pv", "-l", f"{LABEL}={self.namespace}", "--wait=false")
        self.kubectl("delete", "pods", "--all", "--now", "--wait=false")

    def evaluate(self):
        steps = self.observer.steps()
        terms = self.observer.terms()
        (self.directory / "record").write_text("".join(f"{it}\n" for it in terms + steps))
        is_counting = self.is_counting()
        self.columns["leader"] = "yes" if is_counting else "no"
        self.columns |= judge.timing(steps, self.applied, time.time())
        since = max(self.applied, self.disturbed)
        unready = judge.longest_unready(list(self.observer.ready_counts), since, time.time())
        self.columns["unready"] = f"{unready:.1f}s" if self.observer.ready_counts else "-"
        if not self.has_lease:
            keeps_data = self.scenario.keeps_data and "recreate" not in self.variants
            receipts = None
            if self.has_anchor:
                keeps_data = self.evaluate_anchor(steps, terms, unready)
                receipts = self.observer.receipts()
            columns, complaints = judge.safety(steps, terms, is_counting, keeps_data, receipts)
            self.columns |= columns
            self.complaints += complaints
        self.columns["nodes"] = self.placement()

    def evaluate_anchor(self, steps, terms, unready):
        """Returns whether steps that only a watch has shown have to be kept too."""
        goal = anchor_goals.of(self.name)
        lives = [it for it in self.observer.lives() if it.holder not in self.victims]
        seconds = judge.recovery(steps, terms, lives, self.event, bool(self.victims))
        if goal.lacks_store:
            seconds = judge.longest_leaderless(terms, self.event, time.time())
        self.columns["after"] = f"{seconds:.1f}s"
        if seconds > goal.seconds:
            self.complaints.append(f"no leader has worked for more than {goal.seconds} s")
        if unready > goal.unready:
            self.complaints.append(f"no pod was ready for more than {goal.unready} s")
        if self.has_saved:
            self.columns["saved"] = "kept" if SAVED in self.quorate("get", "saved") else "lost"
            if self.columns["saved"] == "lost":
                self.complaints.append("a saved write is lost")
        return goal.keeps_all

    # What an operator does.

    def kubectl(self, *arguments, stdin=""):
        with open(self.directory / "commands", "a") as log:
            print(time.strftime("%T", time.gmtime()), "kubectl", *arguments, file=log)
        return kubectl("-n", self.namespace, *arguments, stdin=stdin)

    def quorate(self, *arguments):
        endpoints = ",".join(f"{it.address}:7401" for it in self.pods() if it.is_ready)
        return run(*self.command, f"--endpoints={endpoints}", *arguments)

    def set_secrets(self, *values):
        """Gives these secrets to new pods, and adds them to those of the trial's own commands."""
        item = dict(apiVersion="v1", kind="Secret", metadata={"name": "quorate"})
        item["stringData"] = {"secret": ",".join(values)}
        self.kubectl("apply", "--validate=false", "-f", "-", stdin=json.dumps(item))
        with open(self.directory / "secret", "a") as file:
            print(*values, file=file)

    def create(self, item):
        self.kubectl("create", "--validate=false", "-f", "-", stdin=json.dumps(item))

    def manifest(self):
        file = "anchored.yaml" if "anchor" in self.variants else self.scenario.manifest
        manifest = Manifest(self.settings.examples / file, self.namespace)
        for word in self.variants:
            find_variant(word)(manifest)
        return manifest

    def apply(self, manifest=None):
        has_counted = bool(self.observer.steps())
        path = self.settings.examples / self.scenario.manifest
        if manifest or self.variants:
            path = self.directory / "manifest.json"
            path.write_text((manifest or self.manifest()).text())
        self.kubectl("apply", "-f", path)
        # The times of a first start count from here, because kubectl can validate the file for a
        # second before it creates the workload.
        if not has_counted:
            self.applied = time.time()

    def through_anchor(self, *arguments):
        """With only the anchor's key, the command reaches the API and no pod, as from a laptop."""
        variables = [
            f"QUORATE_ANCHOR=kubernetes:{self.namespace}/counter",
            f"QUORATE_ANCHOR_KEY_FILE={self.directory / 'secret'}",
            "QUORATE_GROUP_NAME=counter",
        ]
        return run("env", *variables, self.command[0], *arguments)

    def start(self):
        if self.has_anchor:
            self.through_anchor("anchor", "end-wait")
        self.apply()
        self.wait_for_group()
        self.settle()

    def scale(self, count):
        self.kubectl("scale", self.workload, f"--replicas={count}")

    def restart(self):
        """Replaces all pods, and returns how many seconds Kubernetes needed."""
        self.kubectl("rollout", "restart", self.workload)
        began = time.monotonic()
        self.wait_for_rollout()
        return time.monotonic() - began

    def undo(self):
        self.kubectl("rollout", "undo", self.workload)
        self.wait_for_rollout()

    # States, and waiting for them.

    def pods(self):
        return self.observer.pods()

    def placement(self):
        return "".join(sorted(pod.node[-1] for pod in self.pods() if pod.node))

    def leader(self):
        if self.has_lease:
            holder = self.kubectl("get", "lease/counter", "-o", "jsonpath={.spec.holderIdentity}")
            return holder.split("_")[0]
        return max(self.observer.terms(), key=lambda term: term.began).holder

    def gap_since(self, moment):
        return judge.longest_gap(self.observer.steps(), moment, time.time())

    def is_counting(self, seconds=GAP_SECONDS_MAX):
        steps = self.observer.steps()
        since = time.time() - seconds
        return any(it.at > since for it in steps) and self.gap_since(since) <= GAP_SECONDS_MAX

    def has_all_in_group(self):
        pods = [pod for pod in self.pods() if pod.node and pod.ports]
        return self.has_lease or all(pod.readyz()[0] == 200 for pod in pods)

    def has_rolled_out(self, generation):
        for workload in self.workloads.items():
            status = workload["status"]
            counts = [status.get(it, 0) for it in ["replicas", "updatedReplicas", "readyReplicas"]]
            is_current = status.get("observedGeneration", 0) >= generation
            return is_current and set(counts) == {workload["spec"]["replicas"]}
        return False

    def wait(self, condition, complaint, factor=1):
        return wait_for(condition, self.settings.patience * factor, complaint)

    def wait_for_rollout(self):
        # The watch may still show the workload as it was before the last command.
        wanted = int(self.kubectl("get", self.workload, "-o", "jsonpath={.metadata.generation}"))
        factor = 2 if self.workload.startswith("statefulset") else 1  # each name waits for DNS
        self.wait(lambda: self.has_rolled_out(wanted), "the rollout has not ended", factor)

    def wait_for_group(self):
        self.wait(self.is_counting, "no leader")
        self.wait_for_rollout()
        self.wait(self.has_all_in_group, "a pod has not joined")
        self.disturbed = self.disturbed or time.time()

    def wait_for_leaving_pods(self):
        self.wait(lambda: not self.observer.has_leaving_process(), "a deleted pod has not ended")

    def wait_for_steady_state(self):
        # Deleted pods count on for a while, and a pod outside of the group could found another.
        self.wait_for_leaving_pods()
        self.wait(self.is_counting, "no leader")
        self.wait(self.has_all_in_group, "a pod has not joined")
        time.sleep(STEADY_SECONDS)
        self.wait(lambda: self.is_counting(STEADY_SECONDS), "no steady leader")

    def settle(self):
        """Pauses, so that each run meets the DNS caches in another part of their cycle."""
        if "anchor" in self.variants:
            return self.save()
        share = (self.run - random.random()) / self.settings.runs
        time.sleep(3 + DNS_CACHE_SECONDS * share)

    def save(self):
        """Makes a write that has to survive the event, which follows at a random time."""
        time.sleep(2 + 3 * random.random())
        if self.has_anchor:
            self.quorate("config", "set", "saved", SAVED, "--no-wait")
            self.has_saved = True
        self.event = time.time()
