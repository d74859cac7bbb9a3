"""Warnings about storages that still pass their test: a disk that fills up, a SAS token that expires, and a
worker that sees the wrong directory."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from django.utils import timezone

from dashboard.health import problem_kinds as kinds
from dashboard.health.detectors.storages import storage_problem
from dashboard.health.problems import Problem, Scope
from jobs.catalog.directory_reports import reports_of
from jobs.catalog.disk_space import Space, last_space
from jobs.catalog.storage_types.registry import type_of
from jobs.models import Storage
from jobs.models.worker import UPKEEP
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.util.text import format_bytes, format_utc

SAS_NOTICE = timedelta(days=14)


def sas_expiry_of(storage: Storage) -> datetime | None:
    """Return when an Azure storage's SAS token expires, or None if it has none or that is unknown."""
    if storage.lost_at:
        return None
    try:
        return type_of(storage).secret_expiry(storage)
    except CannotDecrypt:  # The storage's test and scan report this.
        return None


def _sas_problems(storage: Storage) -> Iterator[Problem]:
    expiry, now = sas_expiry_of(storage), timezone.now()
    if expiry and expiry <= now:
        detail = f"The SAS token expired at {format_utc(expiry)}. Backups and restores fail."
        # The expiry of a token is not the end of the warning about it.
        yield storage_problem(kinds.SAS_EXPIRED, storage, detail, covers=(f"sas {storage.pk}",))
    elif expiry and expiry - now <= SAS_NOTICE:
        detail = f"The SAS token expires at {format_utc(expiry)}. Backups and restores then fail."
        yield storage_problem(kinds.SAS_EXPIRING, storage, detail)


def space_problems(storage: Storage, space: Space | None) -> Iterator[Problem]:
    if space and space.is_low:
        free, needed = format_bytes(space.free), format_bytes(space.needed)
        detail = f"Its disk has {free} free, and the next backups need about {needed}."
        yield storage_problem(kinds.LOW_SPACE, storage, detail)


def risk_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each risk of each storage."""
    workers = [one.row for one in scope.workers if one.is_live and one.role == UPKEEP]
    for storage in scope.storages:
        if error := next((error for _, error in reports_of(storage, workers) if error), ""):
            yield storage_problem(kinds.WRONG_DIRECTORY, storage, error)
        yield from space_problems(storage, last_space(storage))
        yield from _sas_problems(storage)
