"""The scenarios with an anchor, and how soon a leader has to work and a pod be ready in each."""
from dataclasses import dataclass, replace

PERMIT_SECONDS = 30


@dataclass
class Goal:
    seconds: float
    keeps_all: bool  # also a step that a watch has shown, and that was not acknowledged
    scenarios: str
    unready: float = 10  # the longest time without a ready pod
    permits: int = 0  # how many permits the leader's work may wait beyond `seconds`
    lacks_store: bool = False  # the steps wait for the store, so `seconds` limits only the terms


# The long ones come first, so that the jobs end at about the same time.
GOALS = [
    Goal(7, True, "long-outage+replicas3+permit300", unready=0, lacks_store=True),
    Goal(10, True, "canaries+replicas1", unready=0),
    # The work may not end at all. Its writes pause until the leader has founded a recovered group.
    Goal(5, True, "lose-standby", unready=0),
    # The pods of these two wait for their next restart, or for the operator.
    Goal(10, False, "bad-value", unready=150, permits=1),
    Goal(10, False, "crash-all", unready=60, permits=1),
    Goal(2, True, "rollout rollout+replicas1 rollout+replicas3 rollout+replicas8", unready=0),
    Goal(2, True, "drain-1 refused-config", unready=0),
    Goal(2, True, "api-away leader-without-api", unready=0, lacks_store=True),
    Goal(2, True, "kill-leader+replicas1"),  # a step of the counter takes a second
    Goal(7, True, "kill-leader", unready=0),
    Goal(5, True, "rollout+recreate scale-0-3 delete-all", unready=15),
    Goal(9, True, "lose-1 cut-1-forced network-policy", unready=0),
    Goal(10, False, "start lose-1+replicas1 lose-2 lose-2+replicas3", permits=1),
    Goal(10, False, "adopt wrong-tag stuck-pod force-all", unready=20, permits=1),
    Goal(15, False, "short-starts+replicas1", permits=1),
    Goal(10, False, "cut-2-forced+replicas3", permits=1),
    Goal(10, False, "cut-3-forced+replicas3", unready=15, permits=1),
    Goal(15, True, "api-outage restart-without-api+replicas1"),
]
ON_REQUEST = [
    Goal(4, True, "calm", unready=0),
    Goal(9, True, "force-1 kill-1 gone-1 cut-1", unready=0),
]
OTHERS = Goal(10, False, "", permits=1)


def with_anchor(name):
    scenario, *variants = name.split("+")
    return "+".join([scenario, "anchor", *variants])


def by_name(goals):
    return {with_anchor(name): goal for goal in goals for name in goal.scenarios.split()}


BY_NAME = by_name(GOALS + ON_REQUEST)
ALL = ["large-config", *by_name(GOALS), "conformance", "gain-anchor", "operator", "refused-secret"]


def of(name):
    """The goal of the listed scenario that shares the most variants with `name`, and has no other."""
    words = set(name.split("+"))
    fitting = [it for it in BY_NAME if set(it.split("+")) <= words]
    goal = BY_NAME[max(fitting, key=lambda it: it.count("+"))] if fitting else OTHERS
    permits = [int(it.removeprefix("permit")) for it in words if it.startswith("permit")]
    # A claimant waits a twentieth longer than the permit.
    wait = max(permits, default=PERMIT_SECONDS) * 1.05
    return replace(goal, seconds=goal.seconds + goal.permits * wait, permits=0)
