"""Finds two leaders in the terms of an election, for tests/cluster, network and replicas."""
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations, pairwise


@dataclass
class Term:
    """The time in which a holder has believed that it leads."""

    holder: str
    began: float
    ended: float
    token: int | None = None
    pauses: Sequence[tuple[float, float]] = ()  # the intervals in which the holder was stopped


@dataclass
class Overlap:
    """The term `late` has begun during the term `early`."""

    early: Term
    late: Term

    @property
    def seconds(self):
        """How long both have led, without the pauses of either. This can be zero."""
        began = self.late.began
        ended = min(self.early.ended, self.late.ended)
        pauses = [*self.early.pauses, *self.late.pauses]
        paused = sum(max(0, min(ended, until) - max(began, since)) for since, until in pauses)
        return max(0, ended - began - paused)


def by_beginning(terms):
    return sorted(terms, key=lambda term: term.began)


def overlaps(terms, leads_at_end=False):
    """All overlaps. Set `leads_at_end` if `ended` is a moment at which the holder still led."""
    return [
        Overlap(early, late)
        for early, late in combinations(by_beginning(terms), 2)
        if late.began < early.ended or (leads_at_end and late.began == early.ended)
    ]


def bad_tokens(terms):
    """The pairs of successive terms whose fencing token does not rise."""
    return [(old, new) for old, new in pairwise(by_beginning(terms)) if new.token <= old.token]
