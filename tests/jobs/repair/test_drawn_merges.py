"""Drawn values are merged as a model of their edits predicts. `MERGE_SEEDS` repeats single cases."""

import os
from random import Random

import pytest

from tests.jobs.repair.drawn.edits import draw_json, draw_lines
from tests.jobs.repair.rows import shop as shop

SEEDS = [int(seed) for seed in os.environ.get("MERGE_SEEDS", "").split()] or range(25)
ROWS = 200
KINDS = {
    "jsonb": ("jsonb", draw_json),
    "json": ("json", draw_json),
    "JSON in text": ("text", draw_json),
    "lines": ("text", draw_lines),
}


def as_stored(shop, texts, column_type):
    with shop.connect() as session:
        query = f"SELECT array_agg(value::{column_type}::text) FROM unnest(%s::text[]) AS value"
        return session.execute(query, [texts]).fetchone()[0]


def write(shop, texts, column_type):
    with shop.connect() as session:
        session.execute(
            f"""UPDATE notes SET body = value::{column_type}
            FROM unnest(%s::text[]) WITH ORDINALITY AS given (value, number) WHERE uid = number""",
            [texts],
        )


def read(shop):
    return shop.ask("SELECT body::text FROM notes ORDER BY uid")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", SEEDS)
def test_later_edits_are_applied_to_the_original_or_conflict_and_undo_returns(shop, seed, kind):
    column_type, draw = KINDS[kind]
    random = Random(seed)  # noqa: S311  # Reproducible, not secret.
    cases = [draw(random) for _ in range(ROWS)]
    shop.run(f"""CREATE TABLE notes (uid int PRIMARY KEY, body {column_type}, wrong {column_type});
        INSERT INTO notes SELECT generate_series(1, {ROWS})""")
    write(shop, [case.wrong for case in cases], column_type)
    shop.run("UPDATE notes SET wrong = body")
    write(shop, [case.old for case in cases], column_type)
    changes = shop.mistake("UPDATE notes SET body = wrong")
    write(shop, [case.later[0] for case in cases], column_type)

    (previewed,) = shop.preview(changes, merge_values=True).tables
    assert previewed.conflicts <= sum(case.may_conflict for case in cases)
    write(shop, [case.later[1] for case in cases], column_type)
    before = read(shop)
    (counts,) = shop.repair(changes, merge_values=True, skip_conflicts=True).tables

    repaired = as_stored(shop, [case.repaired for case in cases], column_type)
    left = 0
    for case, was, expected, found in zip(cases, before, repaired, read(shop), strict=True):
        is_left = case.must_conflict or (case.may_conflict and found == was)
        assert found == (was if is_left else expected), case
        left += is_left
    assert counts.conflicts == left
    assert counts.merged == ROWS - left > ROWS / 3
    shop.reverse()
    assert read(shop) == before
