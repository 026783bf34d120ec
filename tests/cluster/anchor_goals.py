"""The scenarios with an anchor, and how soon a leader has to work in each."""
from dataclasses import dataclass


@dataclass
class Goal:
    seconds: float
    keeps_all: bool  # unsaved writes too
    scenarios: str


GOALS = [
    Goal(2, True, "rollout+replicas1 rollout rollout+replicas3 rollout+replicas8 drain-1"),
    Goal(2, True, "api-away+permit30"),
    Goal(5, True, "rollout+recreate scale-0-3 delete-all"),
    Goal(12, True, "lose-1 cut-1-forced"),
    Goal(25, False, "start adopt wrong-tag stuck-pod lose-2+replicas3 lose-2 force-all crash-all"),
    Goal(25, False, "cut-2-forced+replicas3 cut-3-forced+replicas3"),
    Goal(25, True, "api-outage"),
]


def with_anchor(name):
    scenario, *variants = name.split("+")
    return "+".join([scenario, "anchor", *variants])


BY_NAME = {with_anchor(name): goal for goal in GOALS for name in goal.scenarios.split()}
ALL = ["large-config", "bad-value+anchor", "refused-config+anchor", *BY_NAME, "conformance", "gain-anchor"]


def of(name):
    return BY_NAME.get(name, Goal(float("inf"), False, name))
