"""The table of evidence and verdicts in `jobs.repair.keys.verdict`, without a server."""

import re
from dataclasses import replace

import pytest

from jobs.repair.keys import verdict
from jobs.repair.keys.verdict import ALL_KEYS, NO_LIMIT, Facts, Range, Reason, judge, lost_most_rows

# The WAL had logged 133 for a sequence that had issued 100 keys. Five more have followed.
QUIET = Facts(then=Range(100, 133), now=105, ever_passed=133, source_key=100, old_keys=[7, 100])
IMPORTED = {"then": Range(50, 50), "ever_passed": 50, "source_key": 50}
UNKNOWN = {"then": Range(2, 2), "now": 2, "ever_passed": None, "source_key": None}
ROWS = [
    (1, {"was_truncated": True}, (Reason.TRUNCATED, ALL_KEYS)),
    (1, {"was_truncated": True, "numbers_repeat": True}, (Reason.TRUNCATED, ALL_KEYS)),
    (2, {"restored_to": 90}, (Reason.REPLACED, 90)),
    (2, {"restored_to": 100, "old_keys": [101]}, (Reason.REPLACED, 100)),
    (2, {"restored_to": 100, "source_key": None}, (Reason.REPLACED, 100)),
    (2, {"restored_to": 90, "set_backs": [90], "now": 91, "was_advised": True}, (Reason.REPLACED, 90)),
    (2, {"restored_to": 90, "numbers_repeat": True}, (Reason.REPLACED, 90)),
    (3, {"set_backs": [99]}, (Reason.SET_BACK, 99)),
    (3, {"set_backs": [0], "old_keys": [], "now": 3}, (Reason.SET_BACK, 0)),
    (3, {"set_backs": [102], "old_keys": [103]}, (Reason.SET_BACK, 102)),
    (3, {"set_backs": [102], "old_keys": [5000], "ever_passed": None}, (Reason.SET_BACK, 102)),
    (3, {"set_backs": [99, 40], "restored_to": 90}, (Reason.SET_BACK, 40)),
    (3, {"set_backs": [99], "shows_numbers": False}, (Reason.SET_BACK, ALL_KEYS)),
    (4, {"was_advised": True}, (Reason.BEHIND, ALL_KEYS)),
    (5, {"now": 3, "has_gap": True}, (Reason.BEHIND, ALL_KEYS)),
    (5, {"now": 3, "set_backs": [99]}, (Reason.BEHIND, ALL_KEYS)),
    (6, {**UNKNOWN, "has_gap": True}, (Reason.BEHIND, ALL_KEYS)),
    (7, {**IMPORTED, "now": 51, "old_keys": [51]}, (Reason.OVERTAKEN, 50)),
    (7, {**IMPORTED, "set_backs": [83], "old_keys": [51, 90]}, (Reason.OVERTAKEN, 50)),
    (8, {"old_keys": [101], "has_signs_of_import": True}, (Reason.OVERTAKEN, 100)),
    (9, {"may_hide_set_back": True}, (Reason.UNSEEN, 100 - verdict.NEWEST_KEYS)),
    (10, {"old_keys": [999_999]}, (Reason.AHEAD, 105)),
    (10, {"old_keys": [999_999], "set_backs": [100]}, (Reason.AHEAD, 105)),
    (10, {"old_keys": [999_999], "has_gap": True}, (Reason.AHEAD, 105)),
    (10, UNKNOWN, (Reason.AHEAD, 2)),
    (11, {}, None),
    (11, {"has_gap": True}, None),
    (11, {"set_backs": [100]}, None),
    (11, {"restored_to": 100}, None),
    (11, {"old_keys": [101]}, None),
    (11, {"has_signs_of_import": True}, None),
    (11, {"now": 90, "source_key": 90, "old_keys": [], "has_gap": True}, None),
    (11, {**IMPORTED, "increment": 2, "now": 60, "old_keys": [51]}, None),
    (11, {"set_backs": [0], "now": 3, "was_advised": True, "numbers_repeat": True}, None),
]
RESTARTED = {"now": 3, "set_backs": [0]}


@pytest.mark.parametrize(("row", "evidence", "doubt"), ROWS)
def test_each_row_of_the_table_gives_its_doubt(row, evidence, doubt):
    assert judge(replace(QUIET, **evidence)).doubt == doubt, f"row {row}"


def test_every_row_of_the_table_is_tested():
    documented = re.findall(r"^([0-9]+) ", verdict.__doc__, re.MULTILINE)
    assert set(map(int, documented)) == {row for row, _, _ in ROWS}


@pytest.mark.parametrize(
    ("evidence", "reached"),
    [
        (RESTARTED, 3),
        ({"now": 3, "set_backs": [0, 100]}, 3),
        ({**RESTARTED, "shows_numbers": False}, NO_LIMIT),
        ({"now": 3, "set_backs": [0, 0]}, 133),
        ({"now": 3, "set_backs": [0, 0], "ever_passed": None}, NO_LIMIT),
    ],
)
def test_second_set_back_hides_how_far_the_sequence_came(evidence, reached):
    assert judge(replace(QUIET, **evidence)).reached == reached


@pytest.mark.parametrize(
    ("evidence", "is_reset"),
    [
        ({}, False),
        ({"was_truncated": True}, True),
        ({"has_truncated_partition": True}, True),
        (RESTARTED, True),
        ({"now": 3}, True),
        ({"set_backs": [0]}, False),
        ({**RESTARTED, "is_integer": False}, False),
        ({**RESTARTED, "numbers_repeat": True}, True),
        ({**RESTARTED, "numbers_repeat": True, "restores_columns": True}, False),
        ({**RESTARTED, "restored_to": 3}, False),
        ({**RESTARTED, "restored_to": ALL_KEYS}, True),
        ({"source_key": 120}, False),
        ({"source_key": 120, "has_gap": True}, True),
        ({"source_key": 120, "set_backs": [104]}, True),
    ],
)
def test_table_is_reset_by_a_truncation_or_by_a_sequence_that_is_behind(evidence, is_reset):
    assert judge(replace(QUIET, **evidence)).is_reset == is_reset


def test_table_lost_most_rows_only_if_most_of_the_rest_differ():
    assert lost_most_rows(missing=10, same=1, different=2)
    assert not lost_most_rows(missing=10, same=2, different=1)
    assert not lost_most_rows(missing=3, same=1, different=2)
