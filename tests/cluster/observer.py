"""Records what happens in one namespace: the pods, their logs, and each step of the counter.

The observer watches the counter through every pod, from the network of the pod's node. It
therefore sees a second group, also on a disconnected node.
"""
import threading
import time
from contextlib import suppress
from pathlib import Path

from commands import Failure, Stream, Watch
from judge import TERM_BEGINS, TIME, Receipt, Step, Term, receipts_in, terms_in, time_of
from pods import STATE, Pod

TICK_SECONDS = 0.5
# A watch of the counter can stay connected to a group that has ended. After this time without a
# step the observer starts a new one.
SILENCE_SECONDS_MAX = 10


class Log:
    """The log of one container. It stays open, because the kubelet deletes it with the pod."""

    def __init__(self, path, pod, directory):
        self.source = open(path, errors="replace")
        self.copy = open(directory / f"{pod.name}.{pod.uid[:4]}.{path.name}", "w", buffering=1)
        self.pod = pod
        self.text = ""
        self.leader_pid = None
        self.last_alive = 0
        self.pid = None
        self.last_run = 0

    def follow(self):
        added = self.source.read()
        self.copy.write(added)
        self.text += added
        if TERM_BEGINS in added:
            self.leader_pid = self.pod.process()
        now = time.time()
        if self.leader_pid and Path(f"/proc/{self.leader_pid}/exe").exists():
            self.last_alive = now
        else:
            self.leader_pid = None
        self.pid = self.pid or (self.pod.process() if added else None)
        if self.pid and Path(f"/proc/{self.pid}/exe").exists():
            self.last_run = now

    def close(self):
        self.source.close()
        self.copy.close()


class Observer:
    def __init__(self, namespace, directory, quorate, has_lease):
        self.namespace = namespace
        self.directory = directory
        self.quorate = quorate
        self.known_pods = {}  # by uid, with the deleted ones
        self.ever_ready = set()
        self.ready_now = set()
        self.ready_counts = []  # the time and the count of each change
        self.logs = {}
        self.seen_steps = {}
        self.streams = {}
        self.last_heard = {}
        self.pod_watch = Watch(f"/api/v1/namespaces/{namespace}/pods", self.note_pod)
        if has_lease:
            path = f"/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases"
            self.streams["lease"] = Watch(path, self.note_renewal)
        self.closing = threading.Event()
        self.thread = threading.Thread(target=self.observe, daemon=True)
        self.thread.start()

    def pods(self):
        """The pods that are not being deleted."""
        return [pod for pod in map(Pod, self.pod_watch.items()) if not pod.is_deleted]

    def has_leaving_process(self):
        staying = {pod.uid for pod in self.pods()}
        known = list(self.known_pods.values())
        return any(pod.process() for pod in known if pod.uid not in staying)

    def steps(self):
        if not self.thread.is_alive():
            raise Failure("the observer has failed")
        return list(self.seen_steps.values())

    def terms(self):
        logs = list(self.logs.values())
        return [term for log in logs for term in terms_in(log.text, log.pod.name, log.last_alive)]

    def receipts(self) -> list[Receipt]:
        return [receipt for log in list(self.logs.values()) for receipt in receipts_in(log.text)]

    def lives(self):
        """When each process has run. The holder is its pod."""
        logs = [log for log in list(self.logs.values()) if TIME.match(log.text)]
        return [Term(it.pod.name, time_of(it.text.split("\n")[0]), it.last_run) for it in logs]

    def has_logged(self, text):
        return any(text in log.text for log in list(self.logs.values()))

    def note_pod(self, item):
        pod = Pod(item)
        self.known_pods[pod.uid] = pod
        if pod.is_ready:
            self.ever_ready.add(pod.uid)
        self.ready_now.discard(pod.uid)
        if pod.is_ready and not pod.is_deleted:
            self.ready_now.add(pod.uid)
        self.ready_counts.append((time.time(), len(self.ready_now)))

    def note_renewal(self, lease):
        if lease["spec"].get("holderIdentity"):
            revision = int(lease["metadata"]["resourceVersion"])
            self.seen_steps[revision] = Step(time.time(), revision, value=revision, created=0)

    def note_step(self, pod, change):
        if "value" not in change:
            return
        now = time.time()
        step = Step(now, change["mod_revision"], int(change["value"]), change["create_revision"])
        self.seen_steps.setdefault((step.revision, step.value), step)
        self.last_heard[pod.uid] = now

    def observe(self):
        while not self.closing.wait(TICK_SECONDS):
            for pod in list(self.known_pods.values()):
                self.open_logs(pod)
                self.watch_counter(pod)
            for log in self.logs.values():
                log.follow()

    def open_logs(self, pod):
        directory = STATE / f"{pod.node}/log/pods/{self.namespace}_{pod.name}_{pod.uid}"
        with suppress(FileNotFoundError):
            for path in directory.glob("*/*.log"):
                if path not in self.logs:
                    self.logs[path] = Log(path, pod, self.directory)

    def watch_counter(self, pod):
        if stream := self.streams.get(pod.uid):
            silence = time.time() - max(stream.began, self.last_heard.get(pod.uid, 0))
            if silence < (SILENCE_SECONDS_MAX if stream.is_open() else 2):
                return
            self.streams.pop(pod.uid).close()
        if pod.address and "quorate" in pod.ports and pod.process():
            endpoint = f"--endpoints={pod.address}:{pod.ports['quorate']}"
            watch = [*self.quorate, "--json", endpoint, "watch", "counter/value"]
            command = pod.in_node_network() + watch
            self.streams[pod.uid] = Stream(command, lambda change: self.note_step(pod, change))

    def close(self):
        self.closing.set()
        self.thread.join()
        for part in [self.pod_watch, *self.streams.values(), *self.logs.values()]:
            part.close()
