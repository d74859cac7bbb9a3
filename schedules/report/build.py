"""The service that builds a report for the command, the dashboard and the API."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from uuid import UUID

from django.contrib.auth.models import User
from django.utils import timezone

from jobs.access.roles import Role, is_database_limited, owner_label, require_role, sees_all_users, visible_to
from jobs.models import Database
from jobs.models.instance import Instance
from jobs.models.pitr import PitrServer
from jobs.pitr.servers import server_of
from jobs.times import format_time
from pgbr.storage.s3.retention import GOVERNANCE
from schedules.locks.status import GOVERNANCE_NOTE, database_locks
from schedules.models import Schedule
from schedules.report import queries
from schedules.report.contents import DATABASE, REMOVED, SERVER, Gap, PeriodReport, Row
from schedules.report.period import Period
from schedules.report.queries import FullBackups, Subject, Unregistered
from schedules.tick import MISSED_AFTER

NOTES_BY_KIND = {
    REMOVED: "It is not in pgbr now. Time without a backup is measured between its first and last run only.",
    SERVER: "These are the base backups and drills of a server's point-in-time recovery.",
}


def build_report(period: Period, *, by: User) -> PeriodReport:
    """Return the report on everything that the user may see. Raise `Forbidden`."""
    require_role(by, Role.VIEWER)
    databases = visible_to(by, Database.objects.defer("facts", "watched")).in_bulk()
    rows = _Rows(by, databases)
    lifetimes = queries.lifetimes_of_removed(by)
    lifetimes |= {pk: Period(database.created_at, period.until) for pk, database in databases.items()}
    for subject, life in lifetimes.items():
        if life.since < period.until and life.until > period.since:
            rows.of(subject)
    for subject, counts in queries.count_runs(by, period, databases):
        vars(rows.of(subject)).update(counts)
    for subject, count in queries.count_skips(by, period, databases).items():
        rows.of(subject).skipped = count
    for subject, drill in queries.drills_in(by, period):
        rows.of(subject).drills.append(drill)

    history_since = Instance.objects.values_list("history_since", flat=True).first()
    if history_since is not None and history_since <= period.since:
        history_since = None
    _add_gaps(by, Period(history_since or period.since, period.until), lifetimes, rows.visible)
    _add_locks(by, databases, rows.visible)
    _add_server_drills(databases, rows.visible)
    _note_additions(period, databases, rows.visible)
    _note_overdue_schedules(by, period, rows.visible)
    notes = [] if history_since is None else [_incomplete_history(history_since)]
    ordered = sorted(rows.visible.values(), key=lambda row: (row.name, row.owner, row.kind))
    return PeriodReport(period, timezone.now(), history_since, ordered, notes)


class _Rows:
    """The rows of a report, each created when it is first needed."""

    def __init__(self, user: User, databases: Mapping[UUID, Database]) -> None:
        self.user, self.databases = user, databases
        self.usernames = dict(User.objects.values_list("pk", "username"))
        self.visible: dict[Subject, Row] = {}

    def of(self, subject: Subject) -> Row:
        """Return the subject's row. If the user may not see the subject, the row is discarded.

        That happens when a visible drill tested the backup of another database.
        """
        if subject in self.visible:
            return self.visible[subject]
        if isinstance(subject, Unregistered):
            user_id, name, kind = subject
            if is_database_limited(self.user) or not (user_id == self.user.pk or sees_all_users(self.user)):
                return Row("", "", kind)
        elif database := self.databases.get(subject):
            user_id, name, kind = database.user_id, database.name, DATABASE
        else:
            return Row("", "", DATABASE)
        notes = [NOTES_BY_KIND[kind]] if kind in NOTES_BY_KIND else []
        self.visible[subject] = Row(name, owner_label(self.usernames.get(user_id, "")), kind, notes=notes)
        return self.visible[subject]


def _add_gaps(
    user: User, period: Period, lifetimes: Mapping[Subject, Period], rows: Mapping[Subject, Row]
) -> None:
    """Set each row's longest gap. `period` is the part of the report's period with complete records."""
    within, before = queries.full_backups_in(user, period), queries.last_full_backups(user, period.since)
    for subject, row in rows.items():
        life = lifetimes.get(subject)
        if life and max(life.since, period.since) < (end := min(life.until, period.until)):
            row.gap = _longest_gap(before.get(subject, life.since), within.get(subject), end)


def _longest_gap(start: datetime, backups: FullBackups | None, end: datetime) -> Gap:
    if backups is None:
        return Gap(start, end)
    gaps = (Gap(start, backups.first), backups.longest, Gap(backups.last, end))
    return max((gap for gap in gaps if gap), key=lambda gap: gap.seconds)


def _add_locks(user: User, databases: Mapping[UUID, Database], rows: Mapping[Subject, Row]) -> None:
    listed = [database for pk, database in databases.items() if pk in rows]
    for pk, locks in database_locks(listed, with_pitr=user.is_superuser).items():
        rows[pk].lock, rows[pk].pitr_lock = locks.dump, locks.pitr
        if GOVERNANCE in locks.states:
            rows[pk].notes.append(GOVERNANCE_NOTE)


def _add_server_drills(databases: Mapping[UUID, Database], rows: Mapping[Subject, Row]) -> None:
    """Repeat a server's drills for its databases, as the Overview counts them as their restore tests."""
    drilled = {row.name: row for row in rows.values() if row.kind == SERVER and row.drills}
    if not drilled:
        return
    servers = list(PitrServer.objects.order_by("-enabled", "-created_at"))
    for pk, database in databases.items():
        server = server_of(database, servers)
        if server and server.name in drilled and pk in rows:
            rows[pk].notes.append(
                f"The drills of its whole server are in the row of the server {server.name}."
            )
            rows[pk].server_drills = drilled[server.name].drill_summary


def _note_additions(period: Period, databases: Mapping[UUID, Database], rows: Mapping[Subject, Row]) -> None:
    for pk, database in databases.items():
        if pk in rows and database.created_at > period.since:
            rows[pk].notes.append(f"It was added at {_format(database.created_at)}.")


def _note_overdue_schedules(user: User, period: Period, rows: Mapping[Subject, Row]) -> None:
    """Note runs that are being missed now. The scheduler records them only when it resumes."""
    limit = min(period.until, timezone.now() - MISSED_AFTER)
    for schedule in visible_to(user, Schedule.objects.filter(enabled=True, next_run_at__lt=limit)):
        if schedule.next_run_at and schedule.database_id in rows:
            rows[schedule.database_id].notes.append(
                f"The schedule {schedule.name!r} has been overdue since {_format(schedule.next_run_at)}. "
                "Its missed runs are not counted yet."
            )


def _incomplete_history(since: datetime) -> str:
    return (
        f"The history before {_format(since)} is incomplete, because an earlier version of pgbr deleted the "
        "records of expired backups and skipped runs. Counts may be too low for that time, and gaps that "
        "ended before then are left out."
    )


def _format(moment: datetime) -> str:
    return format_time(moment.replace(microsecond=0))
