"""The implementation of `jobs.queue.hooks`.

Every command loads this module, so each method imports its code only when it is called.
"""

from __future__ import annotations

from uuid import UUID

from django.contrib.auth.models import User

from jobs.models import BackupJob, HistoryRow
from jobs.queue.hooks import Hooks, Sequel
from jobs.queue.job import Job


class WiredHooks(Hooks):
    def after_transient_failure(self, job: Job) -> Sequel:
        from schedules.reruns import after_transient_failure

        return after_transient_failure(job)

    def may_give_way(self, job: Job) -> bool:
        from schedules.reruns import may_give_way

        return may_give_way(job)

    def after_unpin(self, backup: BackupJob) -> None:
        from schedules.prune.task import postpone_unpinned

        postpone_unpinned(backup)

    def before_channel_change(self) -> None:
        from dashboard.health.notifying import catch_up

        catch_up()

    def rerun(self, row: HistoryRow, by: User) -> UUID:
        from dashboard.wiring.handlers import handler_of

        return handler_of(row.kind).rerun(row, by=by)
