"""Stand-ins for the worker: a completed row history, and a receiver that has caught up."""

from datetime import timedelta

from django.utils import timezone

from jobs.models import QueuedJob, RestoreJob
from jobs.requests.row_history import read_query
from jobs.row_history.enqueue import HistoryOrder, enqueue_history
from jobs.row_history.result import Entry, Gap, History, RowChange
from jobs.row_history.stored import put_history


def update(number, old, new, **values):
    change = RowChange("updated", {"id": str(number)}, old, new, sorted(old.keys() ^ new.keys()))
    return Entry(f"1-{number:X}-{number + 2}", timezone.now(), {"updated": 1}, [change], **values)


def truncations(count):
    """Return a gap for each of `count` tables."""
    now, reason = timezone.now(), "The table was truncated."
    return [Gap(now, now, reason, tables=(f"public.table_{number}",)) for number in range(count)]


def recorded_history(server, database, user, entries=(), gaps=(), **query):
    now = timezone.now()
    job_id = enqueue_history(HistoryOrder(server, database, read_query("orders", **query)), (), by=user)
    QueuedJob.objects.filter(id=job_id).delete()
    RestoreJob.objects.filter(id=job_id).update(status="completed", started_at=now, completed_at=now)
    put_history(job_id, History("public.orders", now, now, list(entries), list(gaps), []))
    return RestoreJob.objects.get(id=job_id)


def mark_caught_up(server):
    """Let the stored WAL count as all there is. These tests store it themselves, without a receiver."""
    server.caught_up_at = timezone.now() + timedelta(hours=1)
    server.save(update_fields=["caught_up_at"])
