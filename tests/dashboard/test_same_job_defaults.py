"""A job that is started without options is stored alike by the form, the command and both APIs."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from django.urls import reverse

from jobs import services
from jobs.models import BackupJob, Database, MigrationJob, QueuedJob, RestoreJob
from pgbr.postgres.options import NEEDS_NEW_WORKER
from tests.abuse.pages import Page
from tests.dashboard.api.conftest import client_for
from tests.dashboard.pages.conftest import browser
from tests.jobs.services.interfaces import Request, as_api_request, as_command, as_form
from tests.jobs.services.test_interfaces_agree import SHOP, STAGING, migration, recovery, restore
from tests.jobs.services.test_interfaces_agree import dump as dump
from tests.jobs.services.test_interfaces_agree import placeholders as placeholders
from tests.jobs.services.test_interfaces_agree import server as server

pytestmark = pytest.mark.usefixtures("placeholders")

ADVANCES = {"advance_sequences": True}


def stored_by(start: Callable[[], object]) -> dict[str, Any]:
    """Return the payload and the options of the one job that `start` queues, and remove that job again."""
    with transaction.atomic():
        answer = start()
        payloads = list(QueuedJob.objects.values_list("payload", flat=True))
        assert len(payloads) == 1, answer
        row = (
            RestoreJob.objects.values("flags", "repair").first()
            or MigrationJob.objects.values("flags").first()
        )
        transaction.set_rollback(True)
    return {"payload": payloads[0], "row": row}


def stored_by_all(*starts: Callable[[], object]) -> dict[str, Any]:
    first, *others = map(stored_by, starts)
    for other in others:
        assert other == first
    return first


def interfaces(user: User, path: str, request: Request) -> list[Callable[[], object]]:
    return [partial(send, user, path, request) for send in (as_form, as_command, as_api_request)]


def test_restore_that_replaces_advances_sequences(superuser: User) -> None:
    shop = Database.objects.get(name="shop")
    order = services.RestoreOrder(
        shop, "replace", SHOP, backup=BackupJob.objects.get(database=shop, size__gt=0)
    )
    in_python = partial(services.enqueue_restore, order, by=superuser)

    stored = stored_by_all(*interfaces(superuser, *restore(confirm=SHOP)), in_python)
    assert stored["payload"]["flags"] == ADVANCES | {NEEDS_NEW_WORKER: True}


def test_recovery_that_replaces_advances_sequences(superuser: User, placeholders: dict[str, str]) -> None:
    request = recovery(at=placeholders["$recent"], mode="replace", confirm=SHOP)

    assert stored_by_all(*interfaces(superuser, *request))["row"]["flags"] == ADVANCES | {
        NEEDS_NEW_WORKER: True
    }


def test_migration_that_replaces_advances_sequences(superuser: User) -> None:
    source, target = Database.objects.get(name="shop"), Database.objects.get(name="staging")
    order = services.MigrationOrder(source, target, "replace", STAGING)
    in_python = partial(services.enqueue_migration, order, by=superuser)

    stored = stored_by_all(*interfaces(superuser, *migration(confirm=STAGING)), in_python)
    assert stored["row"]["flags"] == {"dump": {}, "restore": ADVANCES}


def test_repair_keeps_later_bookkeeping_values(superuser: User) -> None:
    backup = BackupJob.objects.get(database__name="shop", size__gt=0)
    request = {
        "database": "shop",
        "backup": str(backup.pk),
        "preview": True,
        "options": {"tables": ["orders"]},
    }

    def in_form() -> str:
        client, url = browser(superuser), f"{reverse('repair-new')}?backup={backup.pk}&table=orders"
        return client.post(url, Page(client.get(url).text).forms[-1].fields).text

    stored = stored_by_all(
        in_form,
        partial(call_command, "enqueue_repair", "shop", f"--from={backup.pk}", "--table=orders", "--preview"),
        lambda: client_for(superuser).post("/repairs", request).json(),
    )
    assert stored["row"]["flags"] == {}
    assert stored["row"]["repair"]["keep_bookkeeping"] is True
