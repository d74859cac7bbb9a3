"""Queued jobs that have no history row yet."""

from __future__ import annotations

from django.db.models import OuterRef, QuerySet, Subquery

from jobs.models import HistoryRow, QueuedJob


def not_begun(jobs: QuerySet[QueuedJob], history: type[HistoryRow]) -> QuerySet[QueuedJob]:
    """Return the jobs that have no row in the given history table.

    A scalar subquery forces one lookup per job. With NOT EXISTS and 10,000 queued jobs, the planner would
    scan an entire history of a million rows.
    """
    begun = history._default_manager.filter(pk=OuterRef("pk")).values("pk")
    return jobs.alias(begun=Subquery(begun)).filter(begun=None)
