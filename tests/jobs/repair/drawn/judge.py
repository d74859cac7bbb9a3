"""Compares a repair, an Undo or a Redo with the model's prediction."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import psycopg

from jobs.repair.engine.model.report import RepairReport
from tests.jobs.repair.drawn.model import COUNTS, Schema, Snapshot, Task, differ, without
from tests.jobs.repair.drawn.prediction import Prediction, predict
from tests.jobs.repair.drawn.tables import SCHEMA, SERIALS, next_keys, snapshot, unqualified

DEFINITIONS = """
SELECT concat_ws(' ', pg_get_triggerdef(t.oid), tgenabled) FROM pg_trigger t
JOIN pg_class c ON c.oid = tgrelid WHERE relnamespace = 'public'::regnamespace
UNION ALL
SELECT concat_ws(' ', conname, oid, convalidated) FROM pg_constraint
WHERE connamespace = 'public'::regnamespace
"""


@dataclass(frozen=True)
class Answer:
    """The result that pgbr reported. An Undo or Redo that refuses has no report."""

    is_refused: bool
    report: RepairReport | None = None


def judge(
    session: psycopg.Connection,
    task: Task,
    attempt: Callable[[bool], Answer],
    *,
    schema: Schema = SCHEMA,
) -> Prediction:
    """Let `attempt` take the changes back. If it has to refuse, call it again to skip the conflicts.

    An Undo or Redo refuses again if that would skip every change.
    """
    live, definitions = snapshot(session), set(session.execute(DEFINITIONS))
    expected, keys = predict(schema, task, live), next_keys(session)
    conflicts = "".join(f"\n{step.conflict}: {step.change}" for step in expected.conflicts)
    answer = attempt(False)
    if expected.conflicts:
        assert answer.is_refused, f"It was not refused, despite these conflicts:{conflicts}"
        assert_rows(session, live)
        assert next_keys(session) == keys, "A refusal has moved a sequence."
        _assert_counts(answer, expected)
        answer = attempt(True)
    skips_all = bool(task.reverses and expected.conflicts and not expected.changes)
    assert answer.is_refused == skips_all, f"It was {'' if answer.is_refused else 'not '}refused:{conflicts}"
    assert_rows(session, expected.rows, conflicts)
    _assert_counts(answer, expected)
    _assert_sequences(task, expected, keys, next_keys(session))
    changed = definitions ^ set(session.execute(DEFINITIONS))
    assert not changed, f"Triggers or constraints have changed: {sorted(changed)}"
    return expected


def assert_rows(session: psycopg.Connection, expected: Snapshot, context: str = "") -> None:
    found = snapshot(session)
    lines = [
        f"{name} {verb} {row}"
        for name in SCHEMA
        for verb, one, other in (("lacks", expected, found), ("should not have", found, expected))
        for row in without(one[name], other[name])
    ]
    assert not lines, "The rows differ:\n" + "\n".join(lines) + context


def _assert_sequences(
    task: Task, expected: Prediction, before: dict[str, int], after: dict[str, int]
) -> None:
    """A sequence must pass the keys that a repair returns. Otherwise it stays, as a restart may be meant."""
    for table, column in SERIALS.items():
        assert after[table] >= before[table], f"The sequence of {table} went back."
        if task.reverses:
            continue
        written = [change for change in expected.changes if change.table == table and change.new]
        returned = [int(one.new[column]) for one in written if differ(one.old, one.new, [column])]
        highest = max(returned, default=0)
        assert after[table] > highest, f"The sequence of {table} will hand out {highest} again."
        if highest < before[table] and table not in task.restarted:
            assert after[table] == before[table], f"The sequence of {table} has moved without need."


def _assert_counts(answer: Answer, expected: Prediction) -> None:
    if answer.report is None:
        return
    counts = Counter()
    for table in answer.report.tables:
        name = unqualified(table.name)
        counts.update({(name, outcome): getattr(table, outcome) for outcome in COUNTS})
    extra, missing = counts - expected.counts, expected.counts - counts
    assert counts == expected.counts, f"The report counts {dict(extra)} instead of {dict(missing)}."
