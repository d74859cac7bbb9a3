"""pgbr's own database holds what is every account's: nobody but a superuser gets at it by way of pgbr."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from django.db import connection

from jobs.databases import registration
from jobs.migrate.check import check_migration
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupCopy, Database
from jobs.pgtools.errors import InvalidConninfo
from jobs.secrets import encrypt
from tests.backup.conftest import Source
from tests.restore.conftest import Restores
from tests.workers import database_url

pytestmark = pytest.mark.django_db(transaction=True)

REFUSED = "is the metadata database of pgbr"
PLAIN = "127.0.0.1:{port}"
SPELT = [
    PLAIN, "localhost:{port}", "LOCALHOST:{port}", "127.1:{port}", "0.0.0.0:{port}", "2130706433:{port}",
    "0x7f000001:{port}", "[::ffff:127.0.0.1]:{port}", "127.0.0.1:1,127.1:{port}",
    "elsewhere.test:{port}|hostaddr=127.0.0.1", "|host=127.0.0.1&port={port}",
    "db.test:1|host=127.0.0.1,localhost&port=1,{port}&target_session_attrs=read-write",
]  # fmt: skip


def spelling(place: str) -> str:
    """Of the test's own database, which pgbr runs on here."""
    login, _, rest = database_url().rpartition("@")
    host, _, query = place.format(port=connection.settings_dict["PORT"]).partition("|")
    return f"{login}@{host}/{rest.partition('/')[2]}?{query}"


def registered(owner: User, place: str = PLAIN) -> Database:
    return Database.objects.create(user=owner, name="own", sealed_url=encrypt(spelling(place)))


@pytest.mark.parametrize("place", SPELT)
def test_a_look_at_it_is_refused_however_it_is_spelt(user: User, place: str) -> None:
    row = registered(user, place)
    with pytest.raises(InvalidConninfo, match=REFUSED):
        registration.check_connection(row)
    row.refresh_from_db()
    assert set(row.facts or {}) == {"failure"}


def test_a_superuser_may_look(superuser: User) -> None:
    assert registration.check_connection(registered(superuser))["dbname"] == connection.settings_dict["NAME"]


def test_it_is_neither_backed_up_nor_migrated(restores: Restores, shop: Source) -> None:
    backups = restores.backups
    row = backups.of(backups.register(spelling("localhost:{port}")), {})
    assert row.status == "failed"
    assert REFUSED in (row.error or "")
    assert backups.files() == set()
    assert not BackupCopy.objects.exists()
    order = MigrationOrder(spelling(PLAIN), shop.url, "new", restores.name())
    with pytest.raises(InvalidConninfo, match=REFUSED):
        check_migration(order, by=backups.user)
    moved = restores.migrate(order)
    assert moved.status == "failed"
    assert REFUSED in (moved.error or "")


def test_nothing_is_restored_into_it(restores: Restores, shop: Source) -> None:
    backup = restores.backups.take(shop.url, {}, name="shop")
    at, name = restores.backups.register(spelling("127.1:{port}")), connection.settings_dict["NAME"]
    for mode in ("existing", "empty", "replace"):
        row = restores.take(at, backup, mode, name)
        assert row.status == "failed"
        assert "is pgbr's metadata database" in (row.error or "")
