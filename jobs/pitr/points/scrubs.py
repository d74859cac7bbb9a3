"""Recognize what a refresh's SQL changed, which is no accident and must not be brought back."""

from __future__ import annotations

from typing import Any

from django.db.models import Case, Exists, ExpressionWrapper, F, OuterRef, Q, QuerySet, TextField, Value, When
from django.db.models.functions import Coalesce, Now

from jobs.kinds import REFRESH
from jobs.models import RestoreJob
from jobs.runtime.interface import JobFailed
from jobs.target.names import OWN_NAME, is_temporary_name
from pgbr.invocation import command


def refreshes_of(database_oid: int, name: str) -> QuerySet[Any]:
    """Return the refreshes that created a database. Only they wrote to it until `private_until`."""
    return _refreshes(database_oid, Value(name))


def is_scrub() -> Exists:
    """Return the condition that a refresh made a `RecoveryPoint` or a `LargeTransaction`."""
    refreshes = _refreshes(OuterRef("database_oid"), OuterRef("database_name"))
    return Exists(refreshes.filter(created_at__lte=OuterRef("time"), private_until__gte=OuterRef("time")))


def refuse_temporary_source(name: str) -> None:
    """Raise `JobFailed` if a recovered database was still a job's temporary one. This needs no history."""
    if is_temporary_name(name):
        raise JobFailed(
            f'At that moment, a pgbr job was still preparing the database as "{name}", so its rows may not '
            f"be scrubbed. Use a time after that job, or take the job back with `{command('undo')}`."
        )


def _refreshes(database_oid: int | OuterRef, name: Value | OuterRef) -> QuerySet[Any]:
    # Jobs of earlier releases have only the OIDs of the swap, which an Undo exchanges.
    swapped_oid = Case(When(undone_at=None, then="landed_oid"), default="kept_oid")
    refreshes = RestoreJob.objects.filter(kind=REFRESH).annotate(
        created_oid=Coalesce("scrubbed_oid", swapped_oid),
        private_until=Coalesce("scrubbed_at", "completed_at", Now()),
        indexed_name=ExpressionWrapper(name, TextField()),
    )
    # Another server may have the same OID. The name is unknown if the database was dropped before indexing.
    has_name = Q(indexed_name=F("target_name")) | Q(indexed_name="") | Q(indexed_name__regex=OWN_NAME)
    return refreshes.filter(has_name, created_oid=database_oid)
