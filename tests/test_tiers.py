"""The lists of tests name existing tests, and each tier has the tests that it promises within its budget.

These tests check the files that pytest has collected. Every tier but `quick` collects all, even for one part.
"""

from __future__ import annotations

import re

import pytest

from tests import scheduling
from tests.environment import CHECKOUT
from tests.selection import budget, costs, parts, plugin, tiers
from tests.selection.budget import Selection

ACCESS_TESTS = (
    "tests/abuse/test_roles.py",
    "tests/abuse/test_roles_services.py",
    "tests/abuse/test_web_foreign_ids.py",
    "tests/abuse/test_web_secrets.py",
    "tests/abuse/test_web_sessions.py",
    "tests/abuse/test_web_strangers.py",
    "tests/dashboard/pages/test_ownership.py",
    "tests/dashboard/api/test_access.py",
    "tests/dashboard/accounts/",
    "tests/dashboard/pages/overview/test_scope.py",
    "tests/dashboard/test_logins.py",
    "tests/pgbr/embedded/test_access.py",
    "tests/dashboard/pages/schedules/test_ownership.py",
    "tests/jobs/services/test_ownership.py",
    "tests/dashboard/accounts/sso/",
    "tests/jobs/access/teams/",
    "tests/jobs/access/tokens/",
)
CONTRACT_TESTS = (
    "tests/jobs/queue/",
    "tests/jobs/worker/",
    "tests/jobs/restore/test_lock.py",
    "tests/schedules/tick/",
    "tests/schedules/test_reruns.py",
    "tests/dashboard/events/",
)
COMPATIBILITY_TESTS = ("tests/upgrading/",)
ALWAYS = ("quick", "merge")
MAX_PART_MINUTES = 45


@pytest.fixture
def cases(request):
    return request.config.stash[plugin.CASES]


@pytest.fixture
def guarantees():
    """Return the test files that each row of the guarantee table names."""
    table = (CHECKOUT / "tests" / "README.md").read_text().partition("## Guarantees and their tests")[2]
    rows = [
        set(re.findall(r"`(tests/[\w/]+\.py)`", row)) for row in table.splitlines() if row.startswith("|")
    ]
    assert rows[2:]
    return rows[2:]


@pytest.mark.parametrize("path", [tiers.EXHAUSTIVE, tiers.ALWAYS], ids=str)
def test_every_line_of_a_list_names_an_existing_test(cases, path):
    collected = {name for case in cases for name in tiers.enclosing(case.node_id)}
    files = {name: name.partition("::")[0] for name in tiers.read_list(CHECKOUT, path)}
    assert [file for file in files.values() if not (CHECKOUT / file).exists()] == []
    assert [name for name, file in files.items() if file in collected and name not in collected] == []


def test_every_file_with_costs_exists():
    missing = [file for file in costs.read(CHECKOUT) if not (CHECKOUT / file).is_file()]
    assert missing == [], f"Rename these files in {costs.TABLE} too, or delete their rows."


def test_no_function_that_should_always_run_is_exhaustive(cases):
    in_ci = {name for case in cases if case.tier != "all" for name in tiers.enclosing(case.node_id)}
    exhaustive = {name for case in cases for name in (case.node_id, case.function)} - in_ci
    assert exhaustive & tiers.read_list(CHECKOUT, tiers.ALWAYS).keys() == set()


def test_every_test_function_of_a_guarantee_has_a_case_in_ci(cases, guarantees):
    named = set().union(*guarantees)
    required = {case.function for case in cases if case.file in named}
    in_ci = {case.function for case in cases if case.tier != "all"}
    assert [file for file in named if not (CHECKOUT / file).is_file()] == []
    assert required - in_ci == set()


def test_every_guarantee_has_a_test_that_is_listed_to_run_always(guarantees):
    """A cheap test in its file is not enough, because that may test only a detail."""
    listed = {name.partition("::")[0] for name in tiers.read_list(CHECKOUT, tiers.ALWAYS)}
    for files in guarantees:
        names = {name for file in files for name in tiers.enclosing(file)}
        assert names & listed, f"List a test of {files} in {tiers.ALWAYS}."


def test_every_case_of_the_access_tests_always_runs(cases):
    assert [path for path in ACCESS_TESTS if not (CHECKOUT / path).exists()] == []
    assert [case for case in cases if case.file.startswith(ACCESS_TESTS) and case.tier not in ALWAYS] == []


def test_the_ci_tiers_tests_in_the_table_of_attacks_always_run(cases):
    named = set(re.findall(r"test_\w+", (CHECKOUT / "tests" / "abuse" / "README.md").read_text()))
    optional = {case.function.partition("::")[2] for case in cases if case.tier == "ci"}
    assert named
    assert named & optional == set()


def test_the_ci_tiers_tests_of_the_queue_and_of_compatibility_always_run(cases):
    paths = CONTRACT_TESTS + COMPATIBILITY_TESTS
    assert [path for path in paths if not (CHECKOUT / path).exists()] == []
    assert [case for case in cases if case.file.startswith(paths) and case.tier == "ci"] == []


def test_the_tests_that_always_run_leave_time_for_those_near_the_change(cases):
    always = Selection(case for case in cases if case.tier in ALWAYS)
    assert always.minutes <= budget.MINUTES["merge"] - 3


def test_each_part_of_all_tests_fits_its_time(cases):
    count = int(re.search(r"^PARTS := (\d+)", (CHECKOUT / "Makefile").read_text(), re.MULTILINE)[1])
    assigned = parts.assign(costs.read(CHECKOUT), "all", count, {case.file for case in cases})
    for number in range(1, count + 1):
        part = Selection(case for case in cases if assigned[case.file] == number)
        assert part.minutes + budget.OTHER_STEPS_MINUTES <= MAX_PART_MINUTES, "Raise PARTS in the Makefile."


def test_no_single_process_needs_longer_than_a_part(cases):
    groups = {}
    for case in cases:
        groups.setdefault(scheduling.group(case.node_id), []).append(case)
    for name, group in groups.items():
        minutes = Selection(group).minutes * costs.PROCESSES
        assert minutes + budget.OTHER_STEPS_MINUTES <= MAX_PART_MINUTES, f"Split {name}."


def test_sample_keeps_each_functions_first_case_in_ci_unless_another_line_is_more_specific():
    table = {"a.py": "sample", "a.py::f[3]": "ci", "a.py::h": "all"}
    expected = {
        "a.py::f[1]": "ci",
        "a.py::f[2]": "all",
        "a.py::f[3]": "ci",
        "a.py::g": "ci",
        "a.py::h[1]": "all",
        "b.py::f": "ci",
    }
    assert tiers.assign(table, list(expected)) == expected
