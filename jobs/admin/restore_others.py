"""Other backups of the same database, offered as alternatives in the restore wizard."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from urllib.parse import urlencode

from django.db.models import QuerySet
from django.forms import Form

from jobs.admin.overview import good_backups
from jobs.admin.restore_forms import LandingForm
from jobs.admin.restore_source import Source, proof_in_words
from jobs.models import BackupJob
from jobs.models.history import Proof
from jobs.models.selection import explain_choice, preferred

MOST = 30


@dataclass(frozen=True)
class Other:
    backup: BackupJob
    url: str
    is_this: bool

    @property
    def proof(self) -> str:
        return proof_in_words(self.backup)


@dataclass(frozen=True)
class Others:
    """The alternatives to a restore source. Their links preserve the selections in the target form."""

    source: Source
    target: Form

    def __iter__(self) -> Iterator[Other]:
        return iter(self._all)

    @property
    def proven(self) -> Other | None:
        """Return the newest backup that passed a drill and covers at least as much as this one."""
        tested = [other for other in self._all if other.backup.proof == Proof.PROVEN]
        return next((other for other in tested if self._can_replace(other.backup)), None)

    @property
    def choice_note(self) -> str:
        """Explain why the Restore buttons lead to this backup, if it is partial or not the newest."""
        best = self._preferred
        if best is None or not best.is_this or not self._all:
            return ""
        return explain_choice(best.backup, self._all[0].backup)

    @property
    def full_alternative(self) -> Other | None:
        """The newest full backup, if this one is partial."""
        best, this = self._preferred, self.source.row
        is_partial = isinstance(this, BackupJob) and not this.scope.is_full
        return best if is_partial and best is not None and best.backup.scope.is_full else None

    @cached_property
    def _preferred(self) -> Other | None:
        found = preferred(self._backups())
        return self._other(found) if found else None

    def _can_replace(self, backup: BackupJob) -> bool:
        this = self.source.row
        return isinstance(this, BackupJob) and backup.scope.coverage >= this.scope.coverage

    @cached_property
    def _all(self) -> list[Other]:
        """Return the database's successful backups, newest first. An upload has none."""
        return [self._other(backup) for backup in self._backups().order_by("-completed_at")[:MOST]]

    def _backups(self) -> QuerySet[BackupJob]:
        this = self.source.row
        if not isinstance(this, BackupJob):
            return BackupJob.objects.none()
        of_it = BackupJob.objects.filter(user_id=this.user_id, database_name=this.database_name)
        return good_backups(of_it).defer("log")

    def _other(self, backup: BackupJob) -> Other:
        return Other(backup, f"{Source(backup).restore}?{self._kept()}", backup.pk == self.source.row.pk)

    @property
    def is_newest(self) -> bool:
        """Whether this is the newest backup, or the newest full one."""
        return any(other.is_this for other in (*self._all[:1], self._preferred) if other)

    def _kept(self) -> str:
        assert isinstance(self.target, LandingForm)  # noqa: S101
        chosen = {"database": self.target["database"].value(), "mode": self.target.chosen_mode}
        return urlencode({"check": 1} | {name: value for name, value in chosen.items() if value})
