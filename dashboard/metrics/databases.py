"""Per-database metrics: the age and size of the newest good backup, and the last run's result.

Schema-only backups do not count as good backups. Other partial backups count only if there is no full one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from django.db.models import Case, ExpressionWrapper, F, OuterRef, Q, QuerySet, Subquery, When
from django.db.models.expressions import Combinable
from django.db.models.fields import DurationField
from prometheus_client.core import Metric

from dashboard.metrics.gauges import Gauges
from jobs.admin.common.summary import drilled_backups, finished_backups, good_backups
from jobs.models import BackupJob, Database
from jobs.models.history import Proof, Status
from jobs.models.selection import has_data, is_full, preferred_value

COLUMNS = (
    "name", "user__username", "has_full", "at", "size", "took", "last", "last_with_data", "proven_at",
    "restored_in", "proof", "preferred_proof",
)  # fmt: skip


def collect_metrics() -> Iterable[Metric]:
    """Return the database metrics, using one query."""
    gauges = Gauges(
        ["database", "owner"],
        database_has_good_backup="1 when a completed backup with data is stored somewhere, else 0.",
        database_has_full_backup="1 when a completed full backup is stored somewhere, else 0.",
        database_last_success_timestamp_seconds="When its newest good backup was finished.",
        database_last_success_size_bytes="Of its newest good backup, as stored.",
        database_last_success_duration_seconds="How long its newest good backup took.",
        database_last_proven_timestamp_seconds="When its newest proven backup was finished.",
        database_last_proven_restore_seconds="How long that one took to restore in its drill.",
        database_disproven="1 when the newest of its backups that were drilled failed that, else 0.",
        database_failing="1 when its last run has failed, else 0; cancelled ones count neither way.",
    )
    for row in _rows():
        gauges.add(
            [row.name, row.user__username],
            database_has_good_backup=row.at is not None,
            database_has_full_backup=row.has_full,
            database_last_success_timestamp_seconds=row.at,
            database_last_success_size_bytes=row.size,
            database_last_success_duration_seconds=row.took.total_seconds() if row.took is not None else None,
            database_last_proven_timestamp_seconds=row.proven_at,
            database_last_proven_restore_seconds=row.restored_in,
            database_disproven=Proof.FAILED in (row.proof, row.preferred_proof) if row.proof else None,
            database_failing=Status.FAILED in (row.last, row.last_with_data),
        )
    return gauges


def _rows() -> QuerySet[Any, Any]:
    of_this = BackupJob.objects.filter(database=OuterRef("pk"))
    took = ExpressionWrapper(F("completed_at") - F("started_at"), output_field=DurationField())
    good = good_backups(of_this).order_by("-completed_at")
    run = finished_backups(of_this).order_by("-completed_at")
    of_drills = drilled_backups(of_this).order_by("-completed_at")
    proven = of_drills.filter(proof=Proof.PROVEN)
    return (
        Database.objects.order_by("name", "user_id")
        .annotate(full_at=Subquery(good.filter(is_full()).values("completed_at")[:1]))
        .annotate(
            has_full=Q(full_at__isnull=False),
            at=_newest(good, F("completed_at")),
            size=_newest(good, F("size")),
            took=_newest(good, took),
            last=Subquery(run.values("status")[:1]),
            last_with_data=Subquery(run.filter(has_data()).values("status")[:1]),
            proven_at=_newest(proven, F("completed_at")),
            restored_in=_newest(proven, F("restore_seconds")),
            proof=Subquery(of_drills.values("proof")[:1]),
            preferred_proof=preferred_value(of_drills, "proof"),
        )
        .values_list(*COLUMNS, named=True)
    )


def _newest(backups: QuerySet[BackupJob], value: Combinable) -> Case:
    """Return an SQL expression for `value` of a database's newest full backup.

    If there is no full backup, the newest backup that contains data is used.
    """
    full, with_data = (backups.filter(each).values(value=value)[:1] for each in (is_full(), has_data()))
    return Case(When(full_at__isnull=False, then=Subquery(full)), default=Subquery(with_data))
