"""Shows that the judge finds two leaders. Run it with `python3 tests/python/two_leaders_test.py`."""
import sys
import unittest

sys.dont_write_bytecode = True
from two_leaders import Term, bad_tokens, overlaps


def found(*terms, **options):
    return [(it.early.holder + it.late.holder, it.seconds) for it in overlaps(terms, **options)]


class TwoLeaders(unittest.TestCase):
    def test_a_handover_passes(self):
        self.assertEqual(found(Term("b", 6, 9), Term("a", 0, 5), leads_at_end=True), [])

    def test_a_long_term_overlaps_each_term_that_begins_in_it(self):
        terms = [Term("c", 7, 12), Term("a", 0, 9), Term("b", 2, 3)]
        self.assertEqual(found(*terms), [("ab", 1), ("ac", 2)])

    def test_a_second_leader_that_ends_at_once_overlaps(self):
        self.assertEqual(found(Term("a", 0, 9), Term("b", 5, 5)), [("ab", 0)])

    def test_terms_that_touch_overlap_only_if_the_holder_leads_at_the_end(self):
        terms = [Term("a", 0, 5), Term("b", 5, 9)]
        self.assertEqual(found(*terms), [])
        self.assertEqual(found(*terms, leads_at_end=True), [("ab", 0)])

    def test_a_pause_excuses_only_the_time_that_it_covers(self):
        early = Term("a", 0, 9, pauses=[(1, 2), (3, 6)])
        self.assertEqual(found(early, Term("b", 4, 6)), [("ab", 0)])
        self.assertEqual(found(early, Term("b", 4, 12)), [("ab", 3)])
        self.assertEqual(found(early, Term("b", 4, 12, pauses=[(8, 11)])), [("ab", 2)])

    def test_a_token_that_stays_or_falls_is_bad(self):
        terms = [Term("a", at, at, token) for at, token in enumerate([1, 5, 5, 4, 6])]
        pairs = bad_tokens(reversed(terms))
        self.assertEqual([(old.token, new.token) for old, new in pairs], [(5, 5), (5, 4)])


if __name__ == "__main__":
    unittest.main()
