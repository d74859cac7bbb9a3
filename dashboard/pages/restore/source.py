"""Presentation of a restore's source (a backup or an upload) and of the alternatives to it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any
from urllib.parse import urlencode

from django.db.models import QuerySet
from django.forms import Form
from django.urls import reverse

from dashboard.pages.common import formats
from dashboard.pages.common.backup_helpers import can_download
from dashboard.pages.restore.forms import DestinationForm
from jobs.catalog.backup_queries import good_backups
from jobs.catalog.encryption import needs_private_key, source_recipients
from jobs.catalog.open_alerts import OpenAlert, OpenAlerts
from jobs.connections.conninfo import usable_conninfo
from jobs.models import BackupJob, Database, Upload
from jobs.models.history import BASE_BACKUPS, DrillOutcome
from jobs.models.scope_queries import explain_choice, preferred
from pgbr.postgres.dump.scope import Scope

SourceRow = BackupJob | Upload

MAX_ALTERNATIVES = 30
MAX_QUERY_CHARS = 3000  # Gunicorn refuses request lines of more than 4,094 bytes.


@dataclass(frozen=True)
class SourceDisplay:
    """A uniform view of a backup or an upload for templates.

    `list`, `page`, `restore` and `contents` are the URLs of its admin pages.
    """

    row: SourceRow

    @property
    def is_backup(self) -> bool:
        return isinstance(self.row, BackupJob)

    @property
    def name(self) -> str:
        return self.row.database_name if isinstance(self.row, BackupJob) else self.row.name

    @property
    def label(self) -> str:
        """Return a label like "backup of shop, 2026-01-02 03:04:05 UTC" or "uploaded file a.dump"."""
        if isinstance(self.row, BackupJob):
            scope = "" if self.row.scope.is_full else f" ({self.row.scope.label})"
            return f"backup of {self.row.database_name}, {formats.exact(self.taken_at)}{scope}"
        return f"uploaded file {self.row.name}"

    @property
    def taken_at(self) -> Any:
        started = self.row.started_at if isinstance(self.row, BackupJob) else self.row.completed_at
        return started or self.row.created_at

    @property
    def about(self) -> str:
        """Describe the dump from its stored metadata, without reading the file."""
        if isinstance(self.row, BackupJob):
            version = _as_dict(self.row.manifest).get("server_version")
            return f"{self.format} format" + (f", from PostgreSQL {version}" if version else "")
        return str(_as_dict(self.row.facts).get("in_words", ""))

    @property
    def details(self) -> list[tuple[str, str]]:
        """Return the details of the backup or upload to restore, as (label, value) pairs."""
        size = formats.size(self.row.size)
        if not isinstance(self.row, BackupJob):
            return [("File", f"{self.row.name}, {size}"), ("Format", self.about)]
        manifest = _as_dict(self.row.manifest)
        inside = _as_dict(manifest.get("database"))
        version = str(manifest.get("server_version") or "")
        server = [_host(self.database), f"PostgreSQL {version}" if version else ""]
        extensions = sorted(map(str, _as_dict(inside.get("extensions")).keys() - {"plpgsql"}))
        return [
            ("Backup", f"{self.row.database_name}, {formats.exact(self.taken_at)}"),
            ("Backup scope", self.row.scope.description),
            ("Server", ", ".join(filter(None, server))),
            ("Size", f"{size} (source database: {formats.size(inside.get('bytes'))})"),
            ("Extensions", ", ".join(extensions)),
            ("Drill", describe_drill_result(self.row)),
            ("Encryption recipients", ", ".join(source_recipients(self.row))),
        ]

    @property
    def base_name(self) -> str:
        """Return the dumped database's name or the upload's file stem, for naming a new database."""
        if not isinstance(self.row, BackupJob):
            return self.row.name.partition(".")[0]
        manifest = _as_dict(self.row.manifest)
        return str(_as_dict(manifest.get("database")).get("dbname") or self.row.database_name)

    @property
    def format(self) -> str:
        """Return the dump's format: "custom", "tar", "directory" or "plain".

        Return "" for an upload that has not been inspected yet.
        """
        if isinstance(self.row, BackupJob):
            return str(_as_dict(self.row.flags).get("format", "custom"))
        return str(_as_dict(self.row.facts).get("format", ""))

    @property
    def database(self) -> Database | None:
        return self.row.database if isinstance(self.row, BackupJob) else None

    @property
    def usable(self) -> bool:
        """Return whether the backup or upload has a complete stored file to restore from."""
        return can_download(self.row) if isinstance(self.row, BackupJob) else self.row.state == "good"

    @property
    def has_contents(self) -> bool:
        """Return whether the dump's contents can be browsed: it is not plain SQL and needs no key entered."""
        return self.format != "plain" and not needs_private_key(self.row)

    @property
    def list(self) -> str:
        return reverse(f"admin:jobs_{self._model}_changelist")

    @property
    def page(self) -> str:
        return self._url("change")

    @property
    def restore(self) -> str:
        return self._url("restore")

    @property
    def contents(self) -> str:
        return self._url("contents")

    @property
    def _model(self) -> str:
        return "backupjob" if self.is_backup else "upload"

    def _url(self, step: str) -> str:
        return reverse(f"admin:jobs_{self._model}_{step}", args=[self.row.pk])


def repair_url(tables: Sequence[str], **source: object) -> str:
    """Return the address of the repair form for a source, with the table patterns if they fit."""
    given = {name: value for name, value in source.items() if value}
    query = urlencode(given | {"table": tables}, doseq=True)
    return f"{reverse('repair-new')}?{query if len(query) <= MAX_QUERY_CHARS else urlencode(given)}"


def describe_restored_scope(scope: Scope) -> str:
    """Describe what a restore without options brings back from a dump of this scope."""
    return "the whole database" if scope.is_complete else f"the contents of the dump: {scope.description}"


def describe_drill_result(backup: BackupJob) -> str:
    """Describe the drill result ("Drill passed, restored in 3 min"), or return "" if there is none."""
    took = f", restored in {formats.duration(backup.restore_seconds)}" if backup.restore_seconds else ""
    return f"{formats.DRILL_BADGES[backup.proof][1]}{took}" if backup.proof in formats.DRILL_BADGES else ""


def _as_dict(found: object) -> dict[str, Any]:
    """Return a JSON value if it is a dict, or an empty dict otherwise."""
    return found if isinstance(found, dict) else {}


def _host(database: Database | None) -> str:
    """Return the database's current host. A backup does not record the host that it came from."""
    conninfo = usable_conninfo(database)
    return conninfo.host_label if conninfo else ""


@dataclass(frozen=True)
class Alternative:
    backup: BackupJob
    url: str
    is_this: bool
    alert: OpenAlert | None

    @property
    def proof(self) -> str:
        return describe_drill_result(self.backup)


@dataclass(frozen=True)
class Alternatives:
    """The backups of the same database that the restore page offers instead of the selected one.

    Their links preserve the target and the table and schema patterns in `selection`, so that choosing another
    backup never turns a restore of some tables into a full restore. Other options are not preserved.
    """

    source: SourceDisplay
    target: Form
    selection: Mapping[str, Sequence[str]] = field(default_factory=dict)
    has_other_options: bool = False
    alerts: OpenAlerts = field(default_factory=OpenAlerts)

    def __iter__(self) -> Iterator[Alternative]:
        return iter(self._all)

    @property
    def newest_tested(self) -> Alternative | None:
        """Return the newest backup that passed a restore drill and covers as much as the selected one."""
        tested = [other for other in self._all if other.backup.proof == DrillOutcome.PASSED]
        return next((other for other in tested if self._can_replace(other.backup)), None)

    @property
    def choice_note(self) -> str:
        """Explain why the Restore buttons lead to this backup, if it is partial or not the newest."""
        best = self._preferred
        if best is None or not best.is_this or not self._all:
            return ""
        return explain_choice(best.backup, self._all[0].backup)

    @property
    def full_alternative(self) -> Alternative | None:
        """The database's newest full backup if the selected backup is partial, otherwise None."""
        best, this = self._preferred, self.source.row
        is_partial = isinstance(this, BackupJob) and not this.scope.is_full
        return best if is_partial and best is not None and best.backup.scope.is_full else None

    @cached_property
    def _preferred(self) -> Alternative | None:
        found = preferred(self._backups())
        return self._alternative(found) if found else None

    def _can_replace(self, backup: BackupJob) -> bool:
        this = self.source.row
        return isinstance(this, BackupJob) and backup.scope.coverage >= this.scope.coverage

    @cached_property
    def _all(self) -> list[Alternative]:
        """Return the database's successful backups, newest first. An upload has none."""
        newest = self._backups().order_by("-completed_at")[:MAX_ALTERNATIVES]
        return [self._alternative(backup) for backup in newest]

    def _backups(self) -> QuerySet[BackupJob]:
        this = self.source.row
        if not isinstance(this, BackupJob):
            return BackupJob.objects.none()
        of_it = BackupJob.objects.filter(user_id=this.user_id, database_name=this.database_name)
        return good_backups(of_it).exclude(BASE_BACKUPS).defer("log")

    def _alternative(self, backup: BackupJob) -> Alternative:
        other, query = SourceDisplay(backup), self._selection_query()
        # The user starts again from the backup's page if the link cannot reproduce a restore of some tables.
        is_lost = any(self.selection.values()) and (self.has_other_options or other.format == "plain")
        url = other.page if is_lost or len(query) > MAX_QUERY_CHARS else f"{other.restore}?{query}"
        return Alternative(backup, url, backup.pk == self.source.row.pk, self.alerts.of(backup))

    @property
    def is_newest(self) -> bool:
        """Whether the selected backup is its database's newest, or its newest full one."""
        return any(other.is_this for other in (*self._all[:1], self._preferred) if other)

    def _selection_query(self) -> str:
        assert isinstance(self.target, DestinationForm)  # noqa: S101
        chosen = {"database": self.target["database"].value(), "mode": self.target.chosen_mode}
        given = {name: value for name, value in (chosen | dict(self.selection)).items() if value}
        return urlencode({"check": 1} | given, doseq=True)
