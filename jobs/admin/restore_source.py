"""Presentation of a restore's source, which is a backup or an uploaded file."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from django.urls import reverse

from jobs.admin import formats
from jobs.crypto import CannotDecrypt
from jobs.models import BackupJob, Database, RestoreJob, Upload
from jobs.pgtools.errors import InvalidConninfo
from jobs.pgtools.scope import Scope
from jobs.restoring.sealed import asks_key, sealed_to
from jobs.targets import conninfo_for

Held = BackupJob | Upload


@dataclass(frozen=True)
class Source:
    row: Held

    @property
    def is_backup(self) -> bool:
        return isinstance(self.row, BackupJob)

    @property
    def name(self) -> str:
        return self.row.database_name if isinstance(self.row, BackupJob) else self.row.name

    @property
    def in_words(self) -> str:
        """Return a label like "backup of shop, 2026-01-02 03:04:05 UTC" or "uploaded file a.dump"."""
        if isinstance(self.row, BackupJob):
            scope = "" if self.row.scope.is_full else f" ({self.row.scope.label})"
            return f"backup of {self.row.database_name}, {formats.exact(self.moment)}{scope}"
        return f"uploaded file {self.row.name}"

    @property
    def moment(self) -> Any:
        started = self.row.started_at if isinstance(self.row, BackupJob) else self.row.completed_at
        return started or self.row.created_at

    @property
    def about(self) -> str:
        """Describe the dump from its stored metadata, without reading the file."""
        if isinstance(self.row, BackupJob):
            version = _known(self.row.manifest).get("server_version")
            return f"{self.format} format" + (f", from PostgreSQL {version}" if version else "")
        return str(_known(self.row.facts).get("in_words", ""))

    @property
    def held(self) -> list[tuple[str, str]]:
        """Return the source's details as (label, value) pairs."""
        size = formats.size(self.row.size)
        if not isinstance(self.row, BackupJob):
            return [("File", f"{self.row.name}, {size}"), ("Made", self.about)]
        manifest = _known(self.row.manifest)
        inside = _part(manifest, "database")
        version = str(manifest.get("server_version") or "")
        server = [_host(self.database), f"PostgreSQL {version}" if version else ""]
        extensions = sorted(map(str, _part(inside, "extensions").keys() - {"plpgsql"}))
        return [
            ("Backup", f"of {self.row.database_name}, {formats.exact(self.moment)}"),
            ("Scope", self.row.scope.description),
            ("Server", ", ".join(filter(None, server))),
            ("Size", f"{size} stored, {formats.size(inside.get('bytes'))} as a database"),
            ("Extensions", ", ".join(extensions)),
            ("Proof", proof_in_words(self.row)),
            ("Sealed to", ", ".join(sealed_to(self.row))),
        ]

    @property
    def base_name(self) -> str:
        """Return the base for the name of a new database restored from this source."""
        if not isinstance(self.row, BackupJob):
            return self.row.name.partition(".")[0]
        manifest = _known(self.row.manifest)
        return str(_part(manifest, "database").get("dbname") or self.row.database_name)

    @property
    def format(self) -> str:
        """Return "custom", "tar", "directory" or "plain", or "" for an upload not yet inspected."""
        if isinstance(self.row, BackupJob):
            flags = _known(self.row.flags)
            return str(flags.get("format", "custom"))
        return str(_known(self.row.facts).get("format", ""))

    @property
    def database(self) -> Database | None:
        return self.row.database if isinstance(self.row, BackupJob) else None

    @property
    def usable(self) -> bool:
        """Return whether a complete stored file exists."""
        if isinstance(self.row, BackupJob):
            stored = any(copy.state == "good" for copy in self.row.copies.all())
            return self.row.status == "completed" and stored
        return self.row.state == "good"

    @property
    def has_contents(self) -> bool:
        """Return whether the contents can be browsed, judging by the stored metadata."""
        return self.format != "plain" and not asks_key(self.row)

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


def restored_in_words(scope: Scope) -> str:
    """Describe what a restore without options brings back from a dump of this scope."""
    return "everything, as it was" if scope.is_complete else f"the contents of the dump: {scope.description}"


def proof_in_words(backup: BackupJob) -> str:
    """Describe the drill result ("proven; it restored in 3 min"), or return "" if there is none."""
    took = f"; it restored in {formats.duration(backup.restore_seconds)}" if backup.restore_seconds else ""
    return f"{formats.PROOFS[backup.proof][1]}{took}" if backup.proof in formats.PROOFS else ""


def _known(found: object) -> dict[str, Any]:
    """Return a JSON value if it is a dict, or an empty dict otherwise."""
    return found if isinstance(found, dict) else {}


def _part(manifest: dict[str, Any], name: str) -> dict[str, Any]:
    return _known(manifest.get(name))


def _host(database: Database | None) -> str:
    """Return the database's current host. A backup does not record the host that it came from."""
    try:
        return conninfo_for(database).host_label if database is not None else ""
    except (CannotDecrypt, InvalidConninfo):
        return ""


def source_of(restore: RestoreJob) -> Source | None:
    """Return the restore's source, or None if it was deleted or was a file given on the command line."""
    row = restore.backup or restore.upload
    return Source(row) if row is not None else None
