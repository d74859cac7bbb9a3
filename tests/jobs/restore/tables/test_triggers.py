"""Restores name the triggers that they suspend, and never suspend that of pg_repack."""

import pytest

from tests.jobs.repair.test_triggers import EVENTS, REPACK, TRIGGER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

REFUSAL = "pg_repack is rebuilding public.early"


def test_table_restore_and_its_undo_refuse_during_a_repack(make_live):
    live = make_live(EVENTS + TRIGGER.format("audit", "early"))
    live.run("DELETE FROM events; ALTER TABLE early ENABLE ALWAYS TRIGGER audit")
    queued = live.order("--table=events")
    live.run(REPACK)
    assert REFUSAL in str(live.restores.finish(queued).error)
    assert REFUSAL in live.check("--table=events")
    assert REFUSAL in live.check("--mode=existing", "--data-only", "--disable-triggers")
    assert live.ask("TABLE events") == []

    live.run("DROP TRIGGER repack_trigger ON early")
    assert "audit (ALWAYS)" in live.check("--table=events")
    row = live.restore("--table=events")
    live.run(REPACK)
    with live.connect() as repack, repack.transaction():
        repack.execute("LOCK early IN ACCESS SHARE MODE")
        assert REFUSAL in live.command("undo_restore", str(row.id), "--yes").err
    assert live.ask("TABLE events ORDER BY 1") == [1, 2]
