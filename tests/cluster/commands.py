"""Runs kubectl and `cluster`, and follows objects of Kubernetes without polling."""
import json
import subprocess
import threading
import time
from pathlib import Path


class Failure(Exception):
    """A step has failed. The text becomes the reason of the verdict."""


def run(*command, stdin=""):
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failure(f"`{' '.join(words)}` has failed: {' '.join(done.stderr.split())[-1000:]}")
    return done.stdout


def kubectl(*arguments, stdin=""):
    return run("kubectl", *arguments, stdin=stdin)


def cluster(*arguments):
    return run(Path(__file__).with_name("cluster"), *arguments)


def wait_for(condition, seconds, complaint):
    """Returns the first true value of `condition`."""
    end = time.monotonic() + seconds
    while not (value := condition()):
        if time.monotonic() > end:
            raise Failure(f"{complaint} within {seconds} s")
        time.sleep(0.5)
    return value


class Stream:
    """A process that prints lines of JSON. A thread passes each of them to `receive`."""

    def __init__(self, command, receive):
        self.began = time.time()
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        self.reader = threading.Thread(target=self.read, args=[receive], daemon=True)
        self.reader.start()

    def read(self, receive):
        with self.process.stdout as lines:
            for line in lines:
                if line.endswith(b"\n"):
                    receive(json.loads(line))

    def is_open(self):
        return self.reader.is_alive()

    def close(self):
        self.process.kill()
        self.process.wait()
        self.reader.join()


class Watch(Stream):
    """The current objects below a path of the API. `changed` gets each version of each object."""

    def __init__(self, path, changed=lambda _: None):
        self.path = path
        self.changed = changed
        self.by_uid = {}
        # Without a version the API server waits for its cache to reach etcd's newest revision,
        # and fails if no object of this kind changes in the meantime.
        query = "watch=1&resourceVersion=0&timeoutSeconds=86400"
        super().__init__(["kubectl", "get", "--raw", f"{path}?{query}"], self.receive)

    def receive(self, event):
        item = event["object"]
        if event["type"] == "ERROR":
            raise Failure(f"the watch of {self.path} has failed: {item['message']}")
        self.changed(item)
        if event["type"] == "DELETED":
            del self.by_uid[item["metadata"]["uid"]]
        else:
            self.by_uid[item["metadata"]["uid"]] = item

    def items(self):
        if not self.is_open():
            raise Failure(f"the watch of {self.path} has ended")
        return list(self.by_uid.values())
