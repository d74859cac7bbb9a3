"""Self-verifying databases show whether their content is consistent and when it was current."""

from __future__ import annotations

import random
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from tests import servers
from tests.chaos import ledger
from tests.waiting import until

pytestmark = pytest.mark.chaos


@pytest.fixture
def source() -> Iterator[ledger.Source]:
    server, name = servers.get(17), f"ledger_{uuid.uuid4().hex[:8]}"
    made = ledger.Source(name, server.create_database(name), random.Random(1), pause=0.05)  # noqa: S311
    made.create()
    yield made
    made.stop()
    server.drop_database(name)


def test_self_verifying_database_is_consistent_and_current_after_many_changes(source: ledger.Source) -> None:
    began = datetime.now(UTC)
    source.start()
    until(lambda: len(source.seen_by) > 30, "it changes")
    source.stop()
    found = ledger.look(source.url)
    assert found is not None
    assert found.version == max(source.seen_by)
    source.require(found, began, datetime.now(UTC))


def test_chaos_check_rejects_snapshots_that_are_too_old_too_new_or_inconsistent(
    source: ledger.Source,
) -> None:
    first = ledger.look(source.url)
    assert first is not None
    source.start()
    until(lambda: len(source.seen_by) > 2, "it changes")
    source.stop()
    later = datetime.now(UTC) + timedelta(seconds=5)
    with pytest.raises(AssertionError, match="is older than"):
        source.require(first, later, later)
    newest = ledger.look(source.url)
    assert newest is not None
    with pytest.raises(AssertionError, match="is newer than"):
        source.require(newest, later - timedelta(days=2), later - timedelta(days=1))
    with pytest.raises(ledger.Torn):
        source.require(ledger.Snapshot(source.name, newest.version, first.digest), later, later)
    for damage in ("UPDATE goods SET text = 'x' WHERE id = 5", "DROP TABLE ledger", "DROP TABLE goods, shop"):
        with psycopg.connect(source.url, autocommit=True) as session:
            session.execute(damage.encode())
        if damage.startswith("DROP TABLE goods"):
            assert ledger.look(source.url) is None
        else:
            with pytest.raises(ledger.Torn):
                ledger.look(source.url)
