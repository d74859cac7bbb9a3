"""Every operation in the OpenAPI schema, requested with every kind of token.

A new operation fails `test_access_tests_cover_every_api_operation` until it is in `CASES`.
The expected roles are written here on purpose, so that a mistake in `dashboard.accounts.permissions`
is noticed.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from django.test import Client
from django.utils import timezone

from dashboard.api.urls import urlpatterns
from jobs.access.secrets import encrypt
from jobs.models import ApiToken, BackupJob, CloneRepair, Database
from jobs.models.team import Team
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, State
from jobs.repair.previews.stored import put_values
from tests.abuse.role_requests import OwnedObjects, owned_objects
from tests.dashboard.api.conftest import client_for
from tests.dashboard.api.operations import CASES, OPERATIONS, Names, requests, send, send_and_roll_back
from tests.dashboard.pages.conftest import PASSWORD, MakeBelongings, stored_backup
from tests.dashboard.pages.conftest import belongings_of as belongings_of


@dataclass
class Objects:
    """One object of each kind, all of which belong to the two `databases`."""

    house: OwnedObjects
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
        made, suffix = owned_objects(belongings_of(owner)), uuid4().hex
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
        source = OldState(name="shop", start=State(owned.backup))
        preview = RepairOrder(owned.database, "preview", "shop", source).history_row()
        preview.user = owner
        preview.save()
        put_values(preview.id, RepairReport([], skipped_kept=1))
        rows = {
            "backup": owned.backup, "queued": owned.waiting, "restore": made.restore, "upload": made.upload,
            "migration": made.migration, "preview": preview,
            "clones": CloneRepair.objects.create(database_id=owned.database.pk),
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


def test_access_tests_cover_every_api_operation() -> None:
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
def test_api_treats_objects_outside_the_tokens_scope_as_missing(world: World, whose: str) -> None:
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
