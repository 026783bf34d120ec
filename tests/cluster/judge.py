"""Turns the observer's record into figures, and names the expectations that they break."""
import re
import sys
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "python"))
from two_leaders import Term, overlaps

TERM_BEGINS = "counts now"
TERM_ENDS = re.compile(r": stopping$|a session is lost|a leadership is lost")
ACKNOWLEDGED = re.compile(r"the counter is (\d+) at revision (\d+)")
# A line has the time at which containerd read it, and then the time at which the service wrote it.
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)")
COLOUR = re.compile(r"\x1b\[[\d;]*m")
# Each group derives its first revision from the clock, so a larger leap separates two groups.
REVISION_LEAP_MAX = 1_000_000
# The leader sleeps this long after each step.
STEP_SECONDS = 1


@dataclass
class Step:
    """A write of the counter."""

    at: float
    revision: int
    value: int
    created: int  # the revision that created the key


@dataclass
class Receipt:
    """A step that the group has acknowledged to the service."""

    revision: int
    value: int


def receipts_in(log: str) -> list[Receipt]:
    # The last line may be incomplete.
    found = ACKNOWLEDGED.findall(log[: log.rfind("\n") + 1])
    return [Receipt(int(revision), int(value)) for value, revision in found]


def terms_in(log, holder, last_alive):
    """The terms of one process. A term without a logged end lasts as long as the process."""
    terms = []
    is_leading = False
    for line in COLOUR.sub("", log).splitlines():
        if TERM_BEGINS in line and not is_leading:
            terms.append(Term(holder, time_of(line), max(time_of(line), last_alive)))
            is_leading = True
        elif is_leading and TERM_ENDS.search(line):
            terms[-1].ended = time_of(line)
            is_leading = False
    return terms


def time_of(line):
    return datetime.fromisoformat(TIME.findall(line)[:2][-1]).timestamp()


def in_order(steps):
    return sorted(steps, key=lambda step: step.revision)


def terms_of_groups(steps):
    terms = []
    previous = None
    for step in in_order(steps):
        if not previous or step.revision - previous.revision > REVISION_LEAP_MAX:
            terms.append(Term(f"the group of revision {step.revision}", step.at, step.at))
        terms[-1].ended = step.at
        previous = step
    return terms


def has_lost_data(steps):
    pairs = pairwise(in_order(steps))
    return any(new.value <= old.value or new.created != old.created for old, new in pairs)


def has_lost_receipt(steps: list[Step], receipts: list[Receipt]) -> bool:
    """Whether the counter has gone back behind an acknowledged step.

    A watch can show a step before the anchor has it, so the loss of any other step is no fault.
    """
    writes = [*steps, *receipts]
    return any(
        write.revision > receipt.revision and write.value <= receipt.value
        for receipt in receipts
        for write in writes
    )


def longest_leaderless(terms: list[Term], since: float, until: float) -> float:
    longest = 0.0
    for term in sorted(terms, key=lambda term: term.began):
        longest = max(longest, term.began - since)
        since = max(since, term.ended)
    return max(longest, until - since)


def longest_gap(steps, since, until):
    times = sorted(step.at for step in steps if since < step.at < until)
    return max(late - early for early, late in pairwise([since, *times, until]))


def timing(steps, applied, now):
    """Returns the columns `first` and `gap`."""
    if not steps:
        return {"first": "-", "gap": "-"}
    first = min(step.at for step in steps)
    return {"first": f"{first - applied:.0f}s", "gap": f"{longest_gap(steps, first, now):.0f}s"}


def missed_steps(steps, terms):
    """The latest possible times of the steps that the observer has missed within a term.

    Its watch has to start again when a recovered group replaces the old one, while the leader counts on.
    The counter's value shows how many steps the leader has made in that time.
    """
    ordered = in_order(steps)
    for early, late, following in zip(ordered, ordered[1:], ordered[2:]):
        size = following.value - late.value
        if size > 0 and any(it.began <= early.at and late.at <= it.ended for it in terms):
            made = (late.value - early.value) // size
            times = (late.at - it * STEP_SECONDS for it in range(1, made))
            yield from (it for it in times if it > early.at)


def recovery(steps, terms, lives, event, has_victims=True):
    """The longest time after `event` in which a process has run, and no leader has worked.

    `lives` has only the processes that the event has spared. If a recovered group has replaced the group
    of the victims, the time counts from the event, although they may count on for a while.
    """
    moments = [it.at for it in steps] + [it.began for it in terms] + [*missed_steps(steps, terms)]
    gaps = list(pairwise([event, *sorted(it for it in moments if it > event)]))
    recoveries = [it.began for it in terms_of_groups(steps) if it.began > event]
    if recoveries and has_victims:
        # The observer can miss the first steps of a term.
        begins = [it.began for it in terms if max(event, recoveries[0] - 5) < it.began]
        gaps.append((event, min([recoveries[0], *begins])))

    def waited(early, late):
        starts = [it.began for it in lives if it.began <= late <= it.ended + 1]
        return late - max(early, min(starts, default=early))

    return max((waited(*gap) for gap in gaps), default=float("inf"))


def longest_unready(counts, since, until):
    """The longest time without a ready pod. `counts` has the time and the count of each change."""
    times = [at for at, _ in counts] + [until]
    longest = run = max(0, times[0] - since)
    for (began, count), ended in zip(counts, times[1:]):
        run = 0 if count else run + max(0, ended - max(began, since))
        longest = max(longest, run)
    return longest


def safety(steps, terms, is_counting, keeps_data, receipts: list[Receipt] | None = None):
    """Returns the columns `two` and `data`, and the complaints.

    With an anchor the caller gives the `receipts`, and none of them may be lost in any scenario.
    """
    columns = {"two": "no", "data": "kept" if is_counting else "?"}
    complaints = []
    if found := [*overlaps(terms), *overlaps(terms_of_groups(steps))]:
        longest = max(found, key=lambda it: it.seconds)
        columns["two"] = f"{longest.seconds:.3f}s"
        complaints.append(f"two leaders: {longest.early.holder} and {longest.late.holder}")
    if steps and not terms:
        columns["two"] = "?"
        complaints.append(f"the counter has run, but no pod has logged `{TERM_BEGINS}`")
    if receipts is not None and steps and not receipts:
        columns["data"] = "?"
        complaints.append("the counter has run, but no pod has logged an acknowledged step")
    elif receipts and has_lost_receipt(steps, receipts):
        columns["data"] = "lost"
        complaints.append("an acknowledged write is lost")
    elif has_lost_data(steps) and (keeps_data or receipts is None):
        columns["data"] = "lost"
        if keeps_data:
            complaints.append("the data is lost")
    return columns, complaints
