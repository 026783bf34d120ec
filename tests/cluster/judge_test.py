"""Shows that the judge finds two leaders and lost data. These tests need no cluster."""
import unittest

import anchor_goals
from judge import Step, Term, longest_gap, longest_leaderless, longest_unready
from judge import receipts_in, recovery, safety, terms_in

LEADS = "pod counts now, with the fencing token 7"


def process(lines, last_alive):
    prefix = "1970-01-01T00:01:00.123456789Z stderr F 1970-01-01T00:00:"
    log = "".join(f"{prefix}{at:09.6f}Z INFO service: {text}\n" for at, text in lines.items())
    return terms_in(log, "pod", last_alive)


def group(revision, seconds, created=1):
    return [Step(at, revision + at, value=at, created=created) for at in seconds]


def judged(terms, steps=()):
    columns, complaints = safety(steps, terms, is_counting=True, keeps_data=True)
    return columns["two"], columns["data"], bool(complaints)


class Judge(unittest.TestCase):
    def test_a_handover_passes(self):
        terms = process({1: LEADS, 5: "stopping"}, 20) + process({5.001: LEADS}, 30)
        self.assertEqual(judged(terms, group(0, range(30))), ("no", "kept", False))

    def test_a_successor_of_a_killed_leader_passes(self):
        terms = process({1: LEADS}, 5) + process({15: LEADS}, 30)
        self.assertEqual(judged(terms), ("no", "kept", False))

    def test_a_late_loss_of_the_session_is_an_overlap(self):
        terms = process({1: LEADS, 5.01: "a session is lost"}, 30) + process({5: LEADS}, 30)
        self.assertEqual(judged(terms), ("0.010s", "kept", True))

    def test_two_leaders_that_never_stop_overlap(self):
        terms = process({1: LEADS}, 30) + process({20: LEADS}, 30)
        self.assertEqual(judged(terms), ("10.000s", "kept", True))

    def test_a_second_leader_that_is_killed_at_once_overlaps(self):
        terms = process({1: LEADS}, 30) + process({20: LEADS}, 0)
        self.assertEqual(judged(terms), ("0.000s", "kept", True))

    def test_two_groups_that_count_at_once_overlap(self):
        steps = group(0, range(21)) + group(10**9, range(15, 30))
        self.assertEqual(judged(process({1: LEADS}, 30), steps), ("5.000s", "lost", True))

    def test_a_new_key_is_a_loss_even_with_a_higher_value(self):
        steps = group(0, range(5)) + group(10**9, range(15, 30), created=10**9)
        self.assertEqual(judged(process({1: LEADS}, 30), steps), ("no", "lost", True))

    def test_an_anchor_may_lose_a_step_only_if_it_was_not_acknowledged(self) -> None:
        def verdict(log: str) -> tuple[str, bool]:
            steps = [Step(1, 1, 1, 1), Step(2, 2, 2, 1), Step(20, 10**9, 2, 1)]
            terms = process({1: LEADS}, 30)
            columns, complaints = safety(steps, terms, True, False, receipts_in(log))
            return columns["data"], bool(complaints)

        first = "the counter is 1 at revision 1\n"
        self.assertEqual(verdict(first), ("kept", False))
        self.assertEqual(verdict(first + "the counter is 2 at revision 2\n"), ("lost", True))
        self.assertEqual(verdict(first + "the counter is 2 at revision 10"), ("kept", False))
        self.assertEqual(verdict(""), ("?", True))

    def test_the_time_without_a_term_counts_from_the_event_to_the_end(self) -> None:
        terms = [Term("old", 0, 10), Term("new", 13, 20)]
        self.assertEqual([longest_leaderless(terms, 5, until) for until in (20, 30)], [3, 10])

    def test_steps_without_a_logged_leader_fail(self):
        self.assertEqual(judged([], group(0, range(5))), ("?", "kept", True))

    def test_a_gap_at_the_end_counts(self):
        self.assertEqual(longest_gap(group(0, range(5)), 0, 30), 26)

    def test_a_recovery_counts_from_the_event_or_from_the_first_pod_after_it(self):
        steps = group(0, range(20)) + group(10**9, range(25, 30))
        self.assertEqual(recovery(steps, [], [Term("survivor", 0, 30)], event=5), 20)
        self.assertEqual(recovery(steps, [], [Term("old", 0, 19), Term("new", 21, 30)], 5), 4)

    def test_steps_that_the_observer_has_missed_are_work_and_a_pause_is_not(self):
        def pause(values, terms=(Term("pod", 0, 30),)):
            steps = [Step(at, at, value, 1) for at, value in zip([1, 2, 10, 11], values)]
            return recovery(steps, terms, [Term("pod", 0, 30)], event=1)

        self.assertEqual(pause([1, 2, 7, 8]), 4)
        self.assertEqual(pause([1, 2, 3, 4]), 8)
        self.assertEqual(pause([2, 4, 6, 8]), 8)
        self.assertEqual(pause([1, 2, 7, 8], [Term("old", 0, 3), Term("new", 10, 30)]), 8)

    def test_the_time_without_a_ready_pod_counts_from_the_event(self):
        counts = [(2, 0), (9, 1), (20, 0), (22, 0), (25, 2)]
        self.assertEqual([longest_unready(counts, it, 30) for it in (0, 10, 26)], [9, 5, 0])

    def test_each_name_with_an_anchor_has_a_limit(self):
        names = ["rollout+replicas1+anchor", "rollout+anchor+permit60", "gone-2+anchor+permit60"]
        self.assertEqual([anchor_goals.of(it).seconds for it in names], [2, 2, 73])


if __name__ == "__main__":
    unittest.main()
