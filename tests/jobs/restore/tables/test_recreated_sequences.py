"""The check says when a table restore takes a sequence back to the backup's position."""

from __future__ import annotations

import re

import pytest

from tests.jobs.restore.tables.conftest import MakeLive

pytestmark = pytest.mark.django_db(transaction=True)

INSERT = 'INSERT INTO "Orders" DEFAULT VALUES RETURNING id'
SELECTED = '--table="Orders"'
WARNING = "given out again"


@pytest.mark.parametrize(
    ("column", "accident", "options"),
    [
        ("serial", 'DROP TABLE "Orders"', []),
        ("int GENERATED ALWAYS AS IDENTITY", 'DROP TABLE "Orders"', []),
        ("serial", 'ALTER TABLE "Orders" ADD note text', ["--clean", "--no-advance-sequences"]),
    ],
    ids=["serial", "identity", "clean"],
)
def test_check_names_a_recreated_sequence_and_its_advice_works(
    make_live: MakeLive, column: str, accident: str, options: list[str]
) -> None:
    live = make_live(f'CREATE TABLE "Orders" (id {column}); {INSERT}')
    lost = live.ask(INSERT)
    live.run(accident)
    check = " ".join(live.check(SELECTED, *options).split())
    live.restore(SELECTED, *options)
    assert live.ask(INSERT) == lost
    assert WARNING in check
    (statement,) = re.findall(r"(ALTER SEQUENCE .*?) N;", check)
    live.run(f"{statement} 100")
    assert live.ask(INSERT) == [100]


def test_check_does_not_warn_about_a_sequence_that_still_exists(make_live: MakeLive) -> None:
    live = make_live("""CREATE SEQUENCE ids; CREATE TABLE "Orders" (id int DEFAULT nextval('ids'))""")
    live.run(INSERT)
    assert WARNING not in live.check(SELECTED)
    live.run('DROP TABLE "Orders"')
    assert WARNING not in live.check(SELECTED)
    live.restore(SELECTED)
    assert live.ask(INSERT) == [2]
