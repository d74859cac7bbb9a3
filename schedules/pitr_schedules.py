"""Enabling point-in-time recovery, and the schedules of its base backups and drills."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q, QuerySet
from django.db.models.functions import Now

from jobs.access.audit import record_action
from jobs.access.destructive import one_message
from jobs.catalog.encryption import missing_key_warning
from jobs.drill.recovery.enqueue import request_drill_if_changed, request_pitr_drill
from jobs.errors import EncryptionWouldEnd, InvalidValue
from jobs.models import Database
from jobs.models.pitr import PitrServer
from jobs.pitr.base_backup.enqueue import request_base_backup
from jobs.pitr.base_backup.lineage import why_skipped
from jobs.pitr.servers import require_superuser, server_for
from jobs.pitr.setup import enable, grace
from jobs.pitr.setup.options import PitrSettings, default_storage_for
from jobs.pitr.windows import usable_bases
from jobs.risks.table import UNENCRYPTED
from schedules import cron
from schedules.cron.user_input import read_timing, read_zone
from schedules.encryption import has_encrypted_dumps

MAX_CRON_CHARS = 200

log = logging.getLogger(__name__)


def enable_pitr(
    database: Database,
    settings: PitrSettings,
    *,
    by: User,
    connect: bool = True,
    name: str = "",
    delete_now: bool = False,
    confirm: str | None = None,
    accept: Sequence[str] = (),
) -> PitrServer:
    """Enable point-in-time recovery for a database's whole server, or change its settings if it is enabled.

    Data that the settings no longer keep stays for TRASH_DAYS. `delete_now` ends that grace period, and
    raises `ConfirmationRequired` if there is such data and `confirm` is not the server's name.

    If the database's dumps or the server's earlier WAL are encrypted, a storage that is not needs
    the risk `unencrypted` in `accept`.

    See `jobs.pitr.setup.enable.enable` for the other arguments and exceptions.
    """
    require_superuser(by)
    settings, known = normalize(settings), server_for(database)
    if not (UNENCRYPTED in accept or (known and known.enabled)):
        _require_encryption(database, settings, known)
    if delete_now and known:
        grace.require_confirmation(known, settings, confirm)
    with one_message():
        server = enable.enable(database, settings, by=by, connect=connect, name=name)
        if UNENCRYPTED in accept and not (known and known.enabled):
            record_action(by, "change", server, accept=[UNENCRYPTED])
        if delete_now and server == known:
            grace.end(server, by=by)
    unset = {
        column: _next_run(server, expression)
        for column, expression in _timings(server).items()
        if expression and getattr(server, column) is None
    }
    if unset:
        PitrServer.objects.filter(pk=server.pk, enabled=True).update(**unset)
        server.refresh_from_db()
    return server


def _require_encryption(database: Database, settings: PitrSettings, known: PitrServer | None) -> None:
    """Refuse to store a readable copy of a server whose data the user has had encrypted so far."""
    earlier = known.storage if known else None
    storage = settings.storage or earlier or default_storage_for(database)
    if storage is None or storage.seal_to or storage == earlier:
        return
    if (earlier and earlier.seal_to) or has_encrypted_dumps(database):
        raise EncryptionWouldEnd(
            "storage", f"Unlike the backups of {database.name!r}, its base backups and WAL"
        )


def normalize(settings: PitrSettings) -> PitrSettings:
    """Return the settings with their timings in the form that is stored. Raise `InvalidValue`."""
    field = "timezone"
    try:
        zone = read_zone(settings.timezone)
        field = "base_backup_cron"
        base_backups = _read_cron(settings.base_backup_cron, zone)
        field = "incremental_cron"
        between = _read_cron(settings.incremental_cron, zone) if settings.incremental_cron.strip() else ""
        field = "drill_cron"
        drills = _read_cron(settings.drill_cron, zone) if settings.drill_cron.strip() else ""
    except cron.CronError as error:
        raise InvalidValue(field, str(error)) from None
    return replace(
        settings, timezone=zone, base_backup_cron=base_backups, incremental_cron=between, drill_cron=drills
    )


def fire_due() -> int:
    """Enqueue the base backups and drills that are due, and return how many (upkeep task).

    After downtime, each makes one catch-up run. A missing next time is computed but does not fire. A drill
    is also due for a server's first window, and after a change that can affect replay.
    """
    fired = sum(map(_fire, list(_due().values_list("pk", flat=True))))
    enabled = PitrServer.objects.filter(enabled=True).values_list("pk", flat=True)
    return fired + sum(map(_drill_if_changed, list(enabled)))


@transaction.atomic
def _drill_if_changed(server_id: UUID) -> bool:
    locked = PitrServer.objects.select_for_update(no_key=True, skip_locked=True)
    server = locked.filter(pk=server_id, enabled=True).first()
    return server is not None and request_drill_if_changed(server)


def _due() -> QuerySet[PitrServer]:
    base_backup = Q(next_base_backup_at=None) | Q(next_base_backup_at__lte=Now())
    drill = (Q(next_drill_at=None) | Q(next_drill_at__lte=Now())) & ~Q(drill_cron="")
    incremental = (Q(next_incremental_at=None) | Q(next_incremental_at__lte=Now())) & ~Q(incremental_cron="")
    return PitrServer.objects.filter(base_backup | incremental | drill, enabled=True)


@transaction.atomic
def _fire(server_id: UUID) -> int:
    locked = _due().select_for_update(no_key=True, skip_locked=True).filter(pk=server_id)
    server = locked.annotate(now=Now()).first()
    if server is None:
        return 0
    due, times = set(), {}
    for column, expression in _timings(server).items():
        due_at = getattr(server, column)
        if not expression or (due_at is not None and due_at > server.now):
            continue
        times[column] = _next_run(server, expression, server.now)
        if due_at is not None:
            due.add(column)
    PitrServer.objects.filter(pk=server_id).update(**times)
    job_id = None
    if "next_base_backup_at" in due:
        job_id = request_base_backup(server, "The base backup schedule is due.")
    elif "next_incremental_at" in due and not why_skipped(server):
        job_id = request_base_backup(server, "The incremental schedule is due.", incremental=True)
    enqueued = 0
    if job_id is not None:
        enqueued += 1
    if "next_drill_at" in due and _request_drill(server):
        enqueued += 1
    return enqueued


def _request_drill(server: PitrServer) -> bool:
    """Enqueue a drill, unless it is bound to fail for a reason that the user already knows."""
    if missing_key_warning(server.storage) or not usable_bases(server).exists():
        return False
    request_pitr_drill(server)
    return True


def _timings(server: PitrServer) -> dict[str, str]:
    return {
        "next_base_backup_at": server.base_backup_cron,
        "next_incremental_at": server.incremental_cron,
        "next_drill_at": server.drill_cron,
    }


def _next_run(server: PitrServer, expression: str, after: datetime | None = None) -> datetime | None:
    after = after or PitrServer.objects.annotate(now=Now()).values_list("now", flat=True).get(pk=server.pk)
    try:
        return cron.next_run(expression, server.timezone, after)
    except cron.CronError as error:  # This host may lack the time zone. Another worker then computes it.
        log.warning("cannot schedule point-in-time recovery of %s: %s", server.name, error)
        return None


def _read_cron(expression: str, zone: str) -> str:
    text, _ = read_timing(expression, zone)
    if len(text) > MAX_CRON_CHARS:
        raise cron.CronError(f"the expression is longer than {MAX_CRON_CHARS} characters.")
    return text
