"""The data that an Undo or a Redo sets aside is kept for the job's full period."""

from datetime import timedelta

import pytest
from django.db.models import F
from django.utils import timezone

from jobs.errors import Conflict
from jobs.undo.operations import drop_expired, expire_previous, redo, undo
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import completed, databases, number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ORDERS = "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1), (2)"
THREE_DAYS = "--keep-days=3"
UNDO_TABLES = "SELECT count(*) FROM pg_class WHERE relname ~ '^pgbr_undo'"


def bring_back_order(cli, kind):
    """Delete an order, and return the database and the job of this kind that brought the order back."""
    target = cli.target(ORDERS)
    backup = cli.backup(target)
    target.execute("DELETE FROM orders WHERE id = 2")
    if kind == "repair":
        options = f"--from={backup.id}", "--table=orders", "--yes", "--json", f"--user={backup.user.username}"
        queued = cli.call("enqueue_repair", target.registration.name, THREE_DAYS, *options)
        return target, completed(cli.restores.finish(queued.objects[0]["id"]))
    source = cli.target(ORDERS) if kind == "migration" else backup
    options = ["--table=orders"] if kind == "table" else []
    return target, completed(cli.run(source, target, THREE_DAYS, *options))


def let_pass(row, **duration):
    type(row).objects.update(kept_until=F("kept_until") - timedelta(**duration))
    row.refresh_from_db()


def is_kept(target, row):
    if row.uses_undo_tables:
        return number(target.server, target.name, UNDO_TABLES) > 0
    return row.kept_name in databases(target.server)


@pytest.mark.parametrize("kind", ["replace", "table", "migration", "repair"])
def test_undo_and_redo_in_the_last_hour_restart_the_period(cli, kind):
    target, row = bring_back_order(cli, kind)
    let_pass(row, hours=71)
    for action, orders in ((undo, 1), (redo, 2)):
        action(row, by=row.user)
        assert len(target.rows()["public.orders"]) == orders
        let_pass(row, hours=71)
        drop_expired()
        assert is_kept(target, row)

    let_pass(row, hours=2)
    drop_expired()
    assert not is_kept(target, row)


@pytest.mark.parametrize("kind", ["replace", "table"])
def test_expiry_that_was_overtaken_by_an_undo_drops_nothing(cli, kind):
    target, row = bring_back_order(cli, kind)
    type(row).objects.update(kept_until=timezone.now())
    expired = type(row).objects.get()
    undo(row, by=row.user)

    with pytest.raises(Conflict):
        expire_previous(expired)
    assert is_kept(target, row)
