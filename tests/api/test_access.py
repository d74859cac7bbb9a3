"""Every operation in the OpenAPI schema, requested with every kind of token.

A new operation fails `test_every_operation_has_a_case` until it is in `CASES`. The expected roles are written
here on purpose, so that a mistake in `dashboard.accounts.permissions` is noticed.
"""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from django.db import transaction
from django.test import Client
from django.utils import timezone

from dashboard.api.root import openapi_schema
from dashboard.api.urls import urlpatterns
from jobs.models import ApiToken, BackupJob, Database
from jobs.models.team import Team
from jobs.secrets import encrypt
from tests.abuse.acting import House, house
from tests.abuse.test_web_answers import check as check_headers
from tests.admin.conftest import PASSWORD, MakeBelongings, stored_backup
from tests.admin.conftest import belongings_of as belongings_of
from tests.api.conftest import client_for

ADMINS = frozenset({"admin"})
OPERATORS = ADMINS | {"operator"}
STARTERS = OPERATORS | {"backup"}
VIEWERS = OPERATORS | {"viewer"}
EVERYBODY = VIEWERS | {"backup"}
NOBODY: frozenset[str] = frozenset()  # It needs a superuser, whose requests are in tests/pitr/test_api.py.
UNREACHABLE = 422  # The request is allowed, and then fails because the server or the dump is not real.
PLACEHOLDER = re.compile(r"<(\w+)>")

Names = dict[str, str]


@dataclass(frozen=True)
class Case:
    """A valid request. `subject` fills the path's parameter, and "<kind>" stands for an object's name or ID.

    `status` is the answer for `roles`. `limited` is the answer for an admin token that is limited to the
    objects' database, if that differs.
    """

    roles: frozenset[str]
    status: int
    subject: str = ""
    body: dict[str, Any] = field(default_factory=dict)
    query: str = ""
    limited: int | None = None

    @property
    def kinds(self) -> list[str]:
        return sorted(set(PLACEHOLDER.findall(f"{self.subject} {json.dumps(self.body)} {self.query}")))


RESTORE = {"backup": "<backup>", "into": "<database>"}
MIGRATION = {"source": "<database>", "target": "<second>"}
CONFIRM = {"confirm": "shop"}
NEW_SCHEDULE = {"name": "new", "database": "<database>", "cron": "@daily"}
CASES: dict[str, list[Case]] = {
    "list_jobs": [Case(EVERYBODY, 200), Case(EVERYBODY, 200, query="database=<database>")],
    "get_job": [Case(EVERYBODY, 200, "<backup>"), Case(EVERYBODY, 200, "<queued>")],
    "cancel_job": [Case(OPERATORS, 200, "<queued>")],
    "rerun_job": [Case(OPERATORS, 202, "<backup>"), Case(OPERATORS, 202, "<restore>", CONFIRM)],
    "undo_job": [Case(OPERATORS, UNREACHABLE, each, CONFIRM) for each in ("<restore>", "<migration>")],
    "redo_job": [Case(OPERATORS, 409, "<restore>", CONFIRM)],
    "drop_previous": [Case(ADMINS, UNREACHABLE, "<restore>", {"confirm": "shop_before"})],
    "start_backup": [Case(STARTERS, 202, "<database>")],
    "list_backups": [Case(EVERYBODY, 200), Case(EVERYBODY, 200, query="database=<database>")],
    "get_backup": [Case(EVERYBODY, 200, "<backup>"), Case(EVERYBODY, 200, "<queued>")],
    "edit_backup": [
        Case(OPERATORS, 200, "<backup>", {"label": "a"}),
        Case(ADMINS, 200, "<backup>", {"expire_days": 1}),
    ],
    "delete_backup": [Case(ADMINS, 200, "<backup>", query="confirm=recorded")],
    "undelete_backup": [Case(ADMINS, 200, "<trashed>")],
    "pin_backup": [Case(OPERATORS, 200, "<backup>")],
    "unpin_backup": [Case(OPERATORS, 200, "<backup>")],
    "start_drill": [Case(OPERATORS, 202, "<backup>", {"at": "<database>"})],
    "check_restore": [Case(OPERATORS, UNREACHABLE, body=RESTORE)],
    "start_restore": [
        Case(OPERATORS, UNREACHABLE, body=RESTORE),
        Case(OPERATORS, UNREACHABLE, body={"backup": "latest:<database>", "into": "<second>"}),
        Case(OPERATORS, UNREACHABLE, body={"upload": "<upload>", "into": "<database>"}),
    ],
    "check_migration": [Case(OPERATORS, UNREACHABLE, body=MIGRATION)],
    "start_migration": [Case(OPERATORS, UNREACHABLE, body=MIGRATION)],
    **{name: [Case(NOBODY, 403)] for name in ("list_pitr_servers", "check_recovery", "start_recovery")},
    **{name: [Case(NOBODY, 403, body={"database": "<database>"})] for name in ("check_pitr", "enable_pitr")},
    **{
        name: [Case(NOBODY, 403, "<database>")]
        for name in (
            "get_pitr_server",
            "update_pitr_server",
            "delete_pitr_server",
            "disable_pitr",
            "list_recovery_points",
            "start_base_backup",
            "start_pitr_drill",
        )
    },
    "list_teams": [Case(VIEWERS, 200)],
    "get_team": [Case(VIEWERS, 200, "<team>", limited=404)],
    "create_team": [Case(NOBODY, 403, body={"name": "new"})],
    "update_team": [Case(ADMINS, 200, "<team>", {"name": "new"}, limited=404)],
    "delete_team": [Case(NOBODY, 403, "<team>", query="confirm=<team>")],
    "set_member": [Case(ADMINS, 200, "<team>/members/bob", {"role": "operator"}, limited=404)],
    "remove_member": [Case(ADMINS, 200, "<team>/members/bob", limited=404)],
    "move_database": [Case(ADMINS, 200, "<second>", {"team": "<team>", "confirm": "<second>"}, limited=422)],
    "list_databases": [Case(EVERYBODY, 200)],
    "get_database": [Case(VIEWERS, 200, "<database>")],
    "create_database": [
        Case(ADMINS, 201, body={"name": "new", "url": "postgresql://a:b@127.0.0.1/c"}, limited=403)
    ],
    "update_database": [
        Case(ADMINS, 200, "<database>", {"protected": True}),
        Case(ADMINS, 200, "<database>", {"storage": "<storage>"}, limited=403),
    ],
    "delete_database": [Case(ADMINS, 204, "<second>", query="confirm=<second>")],
    "test_database": [Case(OPERATORS, 200, "<database>")],
    "list_storages": [Case(VIEWERS, 200)],
    "get_storage": [Case(VIEWERS, 200, "<storage>", limited=403)],
    "create_storage": [
        Case(
            ADMINS,
            201,
            body={"name": "new", "bucket": "new", "access_key_id": "a", "secret_access_key": "b"},
            limited=403,
        )
    ],
    "update_storage": [Case(ADMINS, 200, "<storage>", {"name": "new"}, limited=403)],
    "delete_storage": [Case(ADMINS, 409, "<storage>", query="confirm=<storage>", limited=403)],
    "test_storage": [Case(OPERATORS, 200, "<storage>", limited=403)],
    "list_schedules": [Case(VIEWERS, 200)],
    "get_schedule": [Case(VIEWERS, 200, "<schedule>")],
    "create_schedule": [Case(ADMINS, 201, body=NEW_SCHEDULE)],
    "update_schedule": [Case(ADMINS, 200, "<schedule>", {"enabled": False})],
    "delete_schedule": [Case(ADMINS, 204, "<schedule>", query="confirm=<schedule>")],
    "run_schedule": [Case(OPERATORS, 202, "<schedule>")],
    "list_channels": [Case(VIEWERS, 200)],
    "get_channel": [Case(VIEWERS, 200, "<channel>", limited=404)],
    "create_channel": [
        Case(
            ADMINS,
            201,
            body={
                "name": "new",
                "type": "webhook",
                "address": "http://127.0.0.1/",
                "databases": ["<database>"],
            },
            limited=403,
        )
    ],
    "update_channel": [Case(ADMINS, 200, "<channel>", {"enabled": False}, limited=404)],
    "delete_channel": [Case(ADMINS, 204, "<channel>", query="confirm=<channel>", limited=404)],
    "test_channel": [Case(OPERATORS, 200, "<channel>", limited=404)],
}
OPERATIONS = {
    operation["operationId"]: (method.upper(), path)
    for path, methods in openapi_schema()["paths"].items()
    for method, operation in methods.items()
}


def requests() -> Iterator[tuple[str, Case]]:
    return ((name, case) for name in OPERATIONS for case in CASES[name])


def send(client: Client, name: str, case: Case, names: Names) -> tuple[int, str]:
    method, path = OPERATIONS[name]
    url = f"{re.sub(r'{.*}', case.subject, path)}?{case.query}"
    url, body = (PLACEHOLDER.sub(lambda kind: names[kind[1]], text) for text in (url, json.dumps(case.body)))
    response = client.generic(method, url, body, content_type="application/json")
    assert PASSWORD not in response.content.decode(), name
    check_headers(response, name)
    return response.status_code, response.content.decode()


def send_and_roll_back(client: Client, name: str, case: Case, names: Names) -> tuple[int, str]:
    with transaction.atomic():
        answer = send(client, name, case, names)
        transaction.set_rollback(True)
    return answer


@dataclass
class Objects:
    """One object of each kind, all of which belong to the two `databases`."""

    house: House
    names: Names
    databases: list[Database]


@dataclass
class World:
    """Two sets of objects that `user` owns, and one of another account."""

    user: User
    own: Objects
    others: Objects
    strangers: Objects


@pytest.fixture
def world(user: User, other_user: User, belongings_of: MakeBelongings, tmp_path: Path) -> Iterator[World]:
    def make(owner: User, address: str) -> Objects:
        made, suffix = house(belongings_of(owner)), uuid4().hex
        owned, url = made.ada, encrypt(f"postgresql://app:{PASSWORD}@{address}/shop")
        owned.database.sealed_url, made.target.sealed_address = url, encrypt(f"http://{address}/")
        second = Database.objects.create(user=owner, name=f"second-{suffix}", sealed_url=url)
        team = Team.objects.create(account=User.objects.create(username=f"team:{suffix}"), name=suffix)
        team.memberships.create(member=owner, role="admin")
        team.memberships.create(member=User.objects.get_or_create(username="bob")[0], role="viewer")
        named: dict[str, Any] = {
            "database": owned.database, "storage": owned.storage, "schedule": made.schedule,
            "channel": made.target, "team": team,
        }  # fmt: skip
        for kind, row in named.items():
            row.name = f"{kind}-{suffix}"
            row.save()
        # The owner's second set needs this directory again.
        owned.storage.folder = str(Path(owned.storage.folder).rename(tmp_path / suffix))
        owned.storage.save()
        rows = {
            "backup": owned.backup, "queued": owned.waiting, "restore": made.restore, "upload": made.upload,
            "migration": made.migration,
            "trashed": stored_backup(owned.database, owned.storage, trashed_at=timezone.now()),
        }  # fmt: skip
        BackupJob.objects.filter(pk=owned.backup.pk).update(database_name="recorded")
        names = {kind: row.name for kind, row in (named | {"second": second}).items()}
        return Objects(
            made, names | {kind: str(row.pk) for kind, row in rows.items()}, [owned.database, second]
        )

    with socket.socket() as closed:  # It does not listen, so connections are refused at once.
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        yield World(user, make(user, address), make(user, address), make(other_user, address))


def test_every_operation_has_a_case() -> None:
    assert set(OPERATIONS) == set(CASES)
    assert {str(url.name).replace("-", "_") for url in urlpatterns} == {*CASES, "openapi", "docs"}


@pytest.mark.parametrize("kind", ["no token", "session", "revoked", "expired"])
def test_every_operation_needs_a_valid_token(world: World, kind: str) -> None:
    client = world.own.house.client if kind == "session" else Client()
    if column := {"revoked": "revoked_at", "expired": "expires_at"}.get(kind):
        client = client_for(world.user).client
        ApiToken.objects.update(**{column: timezone.now() - timedelta(seconds=1)})
    before = world.own.house.state()
    answers = [(name, send(client, name, case, world.own.names)[0]) for name, case in requests()]
    assert [answer for answer in answers if answer[1] != 401] == []
    assert world.own.house.state() == before


@pytest.mark.parametrize("role", ["viewer", "backup", "operator", "admin", "limited"])
def test_every_operation_needs_its_role(world: World, role: str) -> None:
    limited = role == "limited"
    role, databases = ("admin", world.own.databases) if limited else (role, None)
    client = client_for(world.user, role, databases=databases).client
    before, wrong = world.own.house.state(), []
    for name, case in requests():
        expected = 403 if role not in case.roles else (limited and case.limited) or case.status
        request = send if expected in (403, 404) else send_and_roll_back
        status, text = request(client, name, case, world.own.names)
        if status != expected:
            wrong.append((name, expected, status, text[:300]))
    assert wrong == []
    assert world.own.house.state() == before


@pytest.mark.parametrize("whose", ["another account", "another database"])
def test_a_foreign_object_is_treated_as_missing(world: World, whose: str) -> None:
    """Each object of a request is replaced in turn, while the others stay the caller's own."""
    limited = whose == "another database"
    client = client_for(world.user, databases=world.own.databases if limited else None).client
    foreign, own = (world.others if limited else world.strangers).names, world.own.names
    before, wrong = world.own.house.state(), []
    for name, case in requests():
        if name.startswith("list_"):
            text = send(client, name, case, own)[1]
            wrong += [(name, kind, text) for kind, value in foreign.items() if value in text]
        for kind in case.kinds:
            missing = str(uuid4())
            status, text = send(client, name, case, own | {kind: foreign[kind]})
            same = (status, text.replace(foreign[kind], missing)) == send(
                client, name, case, own | {kind: missing}
            )
            if not same or not (status in (403, 404, 422) or json.loads(text).get("items") == []):
                wrong.append((name, kind, text))
    assert wrong == []
    assert world.own.house.state() == before
