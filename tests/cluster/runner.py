"""Runs trials side by side, and prints their lines. `run` starts it in the cluster's network.

With `--check` it only checks the names and the variables, which needs no cluster.
"""
import fcntl
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import anchor_goals
import tutorial
from commands import Failure, cluster, kubectl
from node_faults import ALL_NODES, run_with_fault
from pods import SERVICE, STATE
from scenarios import DEFAULT, SCENARIOS, TIMED
from trial import LABEL, Trial
from variants import VARIANTS, find_variant

# Containers that all start at once would take the processors from the running groups.
START_INTERVAL_SECONDS = 3
STARTING = threading.Lock()
PRINTING = threading.Lock()


class Settings:
    def __init__(self):
        self.runs = number("RUNS", 1)
        self.jobs = number("JOBS", 8)
        self.patience = number("PATIENCE", 120)
        self.programs = directory_with("PROGRAMS", ["quorate", SERVICE])
        self.examples = directory_with("EXAMPLES", ["replicas.yaml"])
        self.out = Path(os.environ["OUT"]).resolve()
        if any(self.out.glob("*")):
            raise Failure(f"OUT={self.out} is not empty")


def number(variable, default):
    text = os.environ.get(variable) or str(default)
    if not text.isdecimal() or int(text) == 0:
        raise Failure(f"{variable}={text} is not a positive number")
    return int(text)


def directory_with(variable, files):
    directory = Path(os.environ[variable]).resolve()
    for file in files:
        if not (directory / file).is_file():
            raise Failure(f"{variable}={directory} lacks {file}")
    return directory


def plan(settings, names):
    for name in dict.fromkeys(names):
        first, *variants = name.split("+")
        if first not in SCENARIOS:
            raise Failure(f"{first} is none of the scenarios: {' '.join(SCENARIOS)}")
        for word in variants:
            if not find_variant(word):
                raise Failure(f"{word} lacks its number, or is none of: {' '.join(VARIANTS)}")
        for run in range(1, settings.runs + 1):
            yield Trial(settings, SCENARIOS[first], name, run)


def prepare(settings, trials):
    # A second runner would replace the images. The lock ends with this process.
    try:
        fcntl.flock(os.open(STATE, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Failure("other scenarios are running in this cluster") from None
    # An interrupted runner leaves its objects in a cluster that stays up.
    kubectl("delete", "namespace,pv", "-l", LABEL, "--wait=false")
    kubectl("uncordon", ALL_NODES)
    programs = [settings.programs / SERVICE, settings.programs / "quorate"]
    cluster("load-image", "quorate-example:1", *programs, "curl", "timeout", "bash")
    if any(trial.name == "tutorial" for trial in trials):
        cluster("load-image", "billing:1", settings.programs / tutorial.PROGRAM)
    if any(trial.name == "operator" for trial in trials):
        cluster("load-image", "operator:1", settings.programs / "operator")
    if any(trial.has_lease for trial in trials):
        cluster("load-image", "lease:1", "kube-scheduler", "timeout", "bash")
    kubectl("wait", "--for=create", "serviceaccount/default")
    kubectl("apply", "-f", Path(__file__).with_name("neighbour.yaml"))


def perform(trial):
    with STARTING:
        time.sleep(START_INTERVAL_SECONDS)
    trial.perform()
    line = trial.line()
    with PRINTING, open(trial.settings.out / "results", "a") as results:
        print(line, file=results)
        print(line, flush=True)


def perform_all(trials, jobs):
    by_fault = {}
    for trial in trials:
        by_fault.setdefault(trial.scenario.fault, []).append(trial)
    without_fault = by_fault.pop(None, [])
    with ThreadPoolExecutor(jobs) as pool:
        # The load of other scenarios would count against the time limit.
        list(pool.map(perform, [it for it in without_fault if it.name == TIMED]))
        list(pool.map(perform, [it for it in without_fault if it.name != TIMED]))
        for fault, waiting in by_fault.items():
            for first in range(0, len(waiting), jobs):
                batch = waiting[first : first + jobs]
                run_with_fault(fault, batch, lambda trial: pool.submit(perform, trial))


def main(arguments):
    settings = Settings()
    names = [it for it in arguments if it != "--check"]
    names = [it for name in names for it in (anchor_goals.ALL if name == "anchor" else [name])]
    trials = list(plan(settings, names or DEFAULT))
    if "--check" in arguments:
        return 0
    began = time.monotonic()
    prepare(settings, trials)
    perform_all(trials, settings.jobs)
    passed = sum(not trial.complaints for trial in trials)
    print(f"{passed} of {len(trials)} passed in {time.monotonic() - began:.0f} s")
    return 0 if passed == len(trials) else 1


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except Failure as failure:
        print(f"cluster: {failure}", file=sys.stderr)
        sys.exit(2)
