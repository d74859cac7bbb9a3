"""Detection of hosts that are no longer seen, and of databases that have no surviving backup."""

from __future__ import annotations

import shlex

from django.db.models import Exists, OuterRef, QuerySet

from dashboard.health import problem_kinds as kinds
from dashboard.health.detectors.storages import storage_problem
from dashboard.health.problems import Problem, Scope, admin_path
from jobs.catalog.usable_copies import UNCOUNTED, has_survivor, is_unseen, storage_counts, uncounted_storages
from jobs.models import BackupCopy, BackupJob, Database, Storage
from jobs.models.history import BASE_BACKUPS
from jobs.models.storage import CopyState
from jobs.runtime.host_identity import host_of
from pgbr.invocation import command


def databases_without_survivor() -> QuerySet[Database]:
    """Return the databases that have stored backups, none of which counts."""
    gone = BackupCopy.objects.filter(
        storage__in=uncounted_storages(), state=CopyState.GOOD, backup__trashed_at=None
    )
    dumps = BackupJob.objects.filter(~BASE_BACKUPS, database=OuterRef("pk"), trashed_at=None)
    affected = Database.objects.filter(pk__in=gone.values("backup__database_id"))
    return affected.filter(Exists(dumps), ~Exists(dumps.filter(has_survivor()))).order_by("name")


def loss_problems(scope: Scope) -> list[Problem]:
    """Return a problem for each storage on an unseen host, and each database with no surviving backup."""
    if all(map(storage_counts, scope.all_storages)):
        return []
    found = []
    copies = BackupCopy.objects.filter(storage=OuterRef("pk"))
    unseen = [storage.pk for storage in scope.storages if is_unseen(storage)]
    for storage in Storage.objects.filter(Exists(copies), pk__in=unseen).order_by("name"):
        host = host_of(storage.home)
        detail = (
            f"It is a directory on the host {host}, where no worker has run for over a day, so its backups "
            "do not count."
        )
        declare = f"{command('storage declare-lost')} --host {shlex.quote(host)}"
        remedy = f"Start a worker there. If the host is gone, run `{declare}`."
        found += [storage_problem(kinds.HOST_UNSEEN, storage, detail, since=storage.seen_at, remedy=remedy)]
    for row in scope.visible(databases_without_survivor()).only("name", "user_id"):
        problem = Problem(
            kinds.NO_SURVIVOR, row.name, admin_path("jobs/database", row.pk), f"Its backups are {UNCOUNTED}.",
            key=str(row.pk), facts={"database": row.name}, user_id=row.user_id, about=(row.pk,),
        )  # fmt: skip
        found.append(problem)
    return found
