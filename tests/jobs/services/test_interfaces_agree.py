"""The command, the form and the API make the same decision about the same request."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.secrets import encrypt
from jobs.connections.conninfo import conninfo_for
from jobs.models import Database, PitrServer, QueuedJob, Storage
from pgbr.postgres.options import NEEDS_NEW_WORKER
from tests import servers
from tests.dashboard.management.targets import DDL
from tests.dashboard.management.targets import dump as dump
from tests.dashboard.pages.conftest import browser, stored_backup
from tests.dashboard.pages.forms import Form
from tests.jobs.pitr import stored
from tests.jobs.services.interfaces import Request, as_api_request, as_command, as_form

# The databases' names on the server. In pgbr, they have no prefix. Parallel test processes share the server.
PREFIX = f"agree_{os.getpid()}_"
SHOP, STAGING, BLANK, LOCKED = (PREFIX + name for name in ("shop", "staging", "blank", "locked"))
CONTENTS = {SHOP: DDL, STAGING: DDL, BLANK: "SELECT 1", LOCKED: DDL}
UNCONFIRMED = "confirm"


def restore(**fields: Any) -> tuple[str, Request]:
    return "restores", {"backup": "latest:shop", "into": "shop"} | fields


def migration(**fields: Any) -> tuple[str, Request]:
    return "migrations", {"source": "shop", "target": "staging"} | fields


def recovery(**fields: Any) -> tuple[str, Request]:
    return "recoveries", {"server": "shop", "at": "$recent", "into": "shop"} | fields


def database(**fields: Any) -> tuple[str, Request]:
    return "databases", {"name": "crm", "url": "$url"} | fields


def storage(**fields: Any) -> tuple[str, Request]:
    return "storages", {"name": "disk", "type": "local", "directory": "$directory"} | fields


# A request, and either values of what it creates or words from the reason for its refusal. The fixture
# `placeholders` supplies the values that start with "$".
CASES: dict[str, tuple[tuple[str, Request], Request | str]] = {
    "restore replaces when confirmed": (
        restore(confirm=SHOP),
        {"mode": "replace", "target_name": SHOP},
    ),
    "restore without confirmation": (restore(), UNCONFIRMED),
    "restore into an empty database": (restore(into="blank"), {"mode": "empty"}),
    "restore of one table": (restore(options={"tables": ["orders"]}, confirm=SHOP), {"mode": "existing"}),
    "restore under a new name": (
        restore(target_name="copy 1", options={"no_owner": True}),
        {"mode": "new", "target_name": "copy 1", "flags": {"no_owner": True}},
    ),
    "restore under a taken name without a mode": (
        restore(target_name=STAGING, confirm=STAGING),
        "already exists",
    ),
    "restore under a taken name with a mode": (
        restore(target_name=STAGING, mode="replace", confirm=STAGING),
        {"mode": "replace", "target_name": STAGING},
    ),
    "restore under a long name": (restore(target_name="x" * 64), "1 to 63 bytes"),
    "restore into a protected database": (restore(into="locked", confirm=LOCKED), "is protected"),
    "restore without rows or a mode": (restore(options={"schema_only": True}, confirm=SHOP), "no rows"),
    "restore with contradictory options": (
        restore(options={"schema_only": True, "data_only": True}, confirm=SHOP),
        "cannot be combined",
    ),
    "migration replaces when confirmed": (migration(confirm=STAGING), {"mode": "replace"}),
    "migration without confirmation": (migration(), UNCONFIRMED),
    "migration through the disk under a new name": (
        migration(target_name="copy", staged=True),
        {"mode": "new", "flags": {"dump": {}, "restore": {NEEDS_NEW_WORKER: True}, "staged": True}},
    ),
    "migration under a taken name without a mode": (
        migration(target_name=STAGING, confirm=STAGING),
        "already exists",
    ),
    "migration into its source": (migration(target="shop", confirm=SHOP), "the same database"),
    "recovery replaces when confirmed": (
        recovery(mode="replace", confirm=SHOP),
        {"target_name": SHOP},
    ),
    "recovery without confirmation": (recovery(mode="replace"), UNCONFIRMED),
    "recovery of one table": (
        recovery(mode="existing", options={"tables": ["orders"]}, confirm=SHOP),
        {"flags": {"tables": ["orders"], NEEDS_NEW_WORKER: True}},
    ),
    "recovery from an earlier history": (
        recovery(at="$earlier", mode="new", target_name="copy"),
        {"mode": "new", "target_name": "copy"},
    ),
    "recovery outside every window": (recovery(at="$uncovered", mode="new", target_name="copy"), "window"),
    "recovery to an unreadable time": (recovery(at="soon", mode="new"), "not a date with a time"),
    "recovery into a protected database": (
        recovery(into="locked", mode="replace", confirm=LOCKED),
        "is protected",
    ),
    "database with a free name": (database(), {"name": "crm", "dbname": SHOP}),
    "database with the name of an imported one": (
        database(name="imported"),
        {"name": "imported", "dbname": SHOP},
    ),
    "database with a taken name": (database(name="shop"), "already exists"),
    "database of another product": (database(url="mysql://app@127.0.0.1/crm"), "postgresql://"),
    "storage in a directory": (storage(prefix="nightly"), {"name": "disk"}),
    "storage with a taken name": (storage(name="backups"), "already exists"),
    "storage in a relative directory": (storage(directory="backups"), "absolute"),
}


@pytest.fixture(scope="module")
def server() -> Iterator[servers.TestServer]:
    """Return a server with the databases in `CONTENTS`. No job runs, so they never change."""
    found = servers.get(17)
    for name, statements in CONTENTS.items():
        with psycopg.connect(found.create_database(name, servers.RESTORER), autocommit=True) as session:
            session.execute(statements.encode())
    yield found
    for name in CONTENTS:
        found.drop_database(name)


@pytest.fixture
def placeholders(superuser: User, server: servers.TestServer, dump: Path, tmp_path: Path) -> dict[str, str]:
    """Add the databases, a backup of shop and two histories of its server. Return values for `CASES`."""
    for name in CONTENTS:
        url = encrypt(server.url(name, servers.RESTORER))
        add_database_row(superuser, name.removeprefix(PREFIX), url, protected=name == LOCKED)
    add_database_row(superuser, "imported", "")
    shop = Database.objects.get(name="shop")
    backups = stored.folder_storage(tmp_path / "backups", "backups")
    Storage.objects.update(user=superuser)
    stored_backup(shop, backups, dump.read_bytes())
    for name, first_day in (("shop-until-2026-03-01", 1), ("shop", 11)):
        PitrServer.objects.update(enabled=False)
        history = stored.make_server(superuser, backups, name)
        stored.put_wal(history, first_day, first_day + 1, first_day + 2)
        stored.put_base(history, first_day + 0.25)
    PitrServer.objects.filter(name="shop").update(database=shop)
    days = {"$earlier": 2, "$uncovered": 5, "$recent": 12}
    times = {name: stored.day(number).isoformat() for name, number in days.items()}
    return times | {"$url": server.url(SHOP, servers.RESTORER), "$directory": str(tmp_path / "disk")}


def add_database_row(user: User, name: str, encrypted_url: str, *, protected: bool = False) -> None:
    Database.objects.create(user=user, name=name, sealed_url=encrypted_url, protected=protected)


def everything_created() -> list[Request]:
    """Return the queued payloads, the databases and the storages, without ids that differ between runs."""
    connected = Database.objects.exclude(sealed_url="")
    return [
        *QueuedJob.objects.values_list("payload", flat=True),
        *({"name": row.name, "dbname": conninfo_for(row).dbname} for row in connected),
        *(dict(row) for row in Storage.objects.values("name", "kind", "folder", "prefix", "user_id")),
    ]


@pytest.mark.parametrize("case", CASES)
def test_the_command_the_form_and_the_api_make_the_same_decision(
    case: str, superuser: User, placeholders: dict[str, str]
) -> None:
    (path, template), expected = CASES[case]
    request = {name: placeholders.get(str(value), value) for name, value in template.items()}
    before, results = everything_created(), set()
    for send in (as_command, as_form, as_api_request):
        with transaction.atomic():
            answer = send(superuser, path, request)
            created = [each for each in everything_created() if each not in before]
            transaction.set_rollback(True)
        if isinstance(expected, str):
            assert created == [], send.__name__
            assert expected in answer, send.__name__
        else:
            assert len(created) == 1, (send.__name__, answer)
            assert expected.items() <= created[0].items(), send.__name__
        results.add(json.dumps(created, sort_keys=True))
    assert len(results) == 1


@pytest.mark.parametrize(
    ("path", "fields", "reason"),
    [
        (*restore(target_name="", confirm=SHOP), "1 to 63 bytes"),
        (*migration(target_name="", confirm=STAGING), "1 to 63 bytes"),
        (*recovery(target_name="", confirm=SHOP), "1 to 63 bytes"),
        (*recovery(source_database="", confirm=SHOP), "must not be empty"),
    ],
)
def test_an_empty_name_from_a_script_is_refused_instead_of_meaning_the_default(
    path: str, fields: Request, reason: str, superuser: User, placeholders: dict[str, str]
) -> None:
    request = {name: placeholders.get(str(value), value) for name, value in fields.items()}
    for send in (as_command, as_api_request):
        assert reason in send(superuser, path, request), send.__name__
    assert not QueuedJob.objects.exists()


@pytest.mark.usefixtures("placeholders")
def test_the_wizard_refuses_a_restore_that_became_impossible_after_its_check(
    superuser: User, server: servers.TestServer
) -> None:
    client, shop = browser(superuser), Database.objects.get(name="shop")
    url = client.get(f"/admin/jobs/database/{shop.pk}/restore/")["Location"].partition("?")[0]
    first = Form(client.get(url).content.decode())
    checked = Form(client.post(url, first.sent("check", name="agree_late")).content.decode())
    server.create_database("agree_late")
    try:
        assert b"already exists" in client.post(url, checked.sent("go")).content
    finally:
        server.drop_database("agree_late")
    assert not QueuedJob.objects.exists()


@pytest.mark.parametrize("send", [as_form, as_api_request])
def test_a_confirmation_must_repeat_the_name_exactly(
    send: Any, superuser: User, placeholders: dict[str, str]
) -> None:
    send(superuser, *recovery(at=placeholders["$recent"], mode="replace", confirm=f"{SHOP} "))
    assert not QueuedJob.objects.exists()
