"""Proposals for a whole database: replacing it, restoring it on another server, or copying it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime

from django.utils import timezone

from jobs.alarms.bursts import in_bursts
from jobs.alarms.incidents import Incident
from jobs.alarms.routine import ONE_ACCIDENT
from jobs.catalog.backup_queries import taken_at
from jobs.guide.counts import NOTICED_WITHIN
from jobs.guide.evidence import Evidence
from jobs.guide.proposal import REPLACES, Proposal, Situation, clock
from jobs.guide.steps import read_steps
from jobs.models import BackupJob
from jobs.models.history import DrillOutcome
from jobs.models.pitr import CatalogNames, PointKind
from jobs.pitr.windows import merged_windows
from pgbr.util.text import first_of, join_first

MAX_INCIDENTS = 3
METHODS = {
    Situation.DATABASE: REPLACES,
    Situation.SERVER: "Create the database and its missing roles on the new server. If it exists there and "
    "has data, it is replaced, and kept for Undo.",
    Situation.COPY: "Create a new database on the same server. You can change the target before it starts.",
}


def for_database(evidence: Evidence, situation: Situation, selected: str) -> list[Proposal]:
    """Return the proposals for a situation in `METHODS`, the best first."""
    return _Planner(evidence, situation).proposals(selected)


class _Planner:
    def __init__(self, evidence: Evidence, situation: Situation) -> None:
        self.evidence, self.situation = evidence, situation
        self.mode = "new" if situation == Situation.COPY else ""
        since = timezone.now() - NOTICED_WITHIN
        self.incidents = [each for each in evidence.incidents if each.time > since and not each.is_routine]
        self.losses = [each for each in evidence.losses if each.is_likely_accident]

    def proposals(self, selected: str) -> list[Proposal]:
        is_broken = self.situation == Situation.DATABASE
        accident = self._accident(selected)
        limit = accident.time if accident else None
        if is_broken and limit is None and self.losses:
            limit = self.losses[0].backup.completed_at
        recoverable = self.evidence.recoverable(accident.id if accident else "")
        shown = [each for each in recoverable if is_broken or each is accident][:MAX_INCIDENTS]
        likely = [each for each in shown if accident and (each is accident or each.is_open)]
        found = [*map(self._before, likely), *map(self._dump, self._backups(limit))]
        if not (accident or (is_broken and self.evidence.is_streamed)):
            found += self._latest()
        found.sort(key=lambda each: _rank(each, limit), reverse=True)
        if found and accident and accident.id != selected and self._has_earlier_candidate(accident):
            found[0] = replace(found[0], is_one_of_several=True)
        if self.evidence.server:
            earliest = min(window.start for window in merged_windows(self.evidence.chains))
            loss = f"Everything that was written after that time.{self.evidence.unlogged_loss(earliest)}"
            typed = Proposal(
                "recovery", "Enter a time", METHODS[self.situation], loss, mode=self.mode or "replace"
            )
            if is_broken and limit is None and self.evidence.is_streamed:
                warning = "pgbr saw no recent drop or large change, so it cannot tell when the damage began."
                found.insert(0, replace(typed, warnings=[warning]))
                found += self._latest()  # The WAL does not repeat damage to the server's files.
            elif self.situation != Situation.SERVER:
                found.append(typed)
        if self.situation == Situation.COPY:
            method = "Dump the live database into a new one on the same server, which adds load there."
            found.append(
                Proposal(
                    "migration", "The live database", method, "What is written after it starts.", mode="new"
                )
            )
        return found + [self._before(each) for each in shown if each not in likely and not each.restored_at]

    def _accident(self, selected: str) -> Incident | None:
        """Return the incident that the restored state must precede."""
        found = [each for each in self.incidents if each.is_open]
        if self.situation != Situation.DATABASE:
            return next((each for each in found[:1] if self._is_final_drop(each)), None)
        burst = (each for each in reversed(found) if found[0].time - each.time <= ONE_ACCIDENT)
        return next((each for each in self.evidence.incidents if each.id == selected), next(burst, None))

    def _has_earlier_candidate(self, accident: Incident) -> bool:
        """Return whether the mistake may be a change that a recovery to before `accident` keeps."""
        if self._is_final_drop(accident):
            return False
        return any(each.is_open and each.time < accident.time for each in self.incidents)

    def _is_final_drop(self, incident: Incident) -> bool:
        """Return whether the incident dropped the database, and no other has taken its name."""
        point = incident.point
        named = CatalogNames.objects.filter(server=point.server_id, database_name=point.database_name)
        return (
            point.kind == PointKind.DROP_DATABASE
            and not named.exclude(database_oid=point.database_oid).exists()
        )

    def _backups(self, limit: datetime | None) -> set[BackupJob]:
        """Return the newest backup, the best one for `limit`, and the last ones before recent losses."""
        backups = self.evidence.fullest_backups
        best = sorted(backups, key=lambda each: _rank(self._dump(each), limit), reverse=True)
        before_losses = list(dict.fromkeys(each.backup for each in self.losses if each.backup in backups))
        return {*backups[:1], *best[:1], *before_losses[:2]}

    def _dump(self, backup: BackupJob) -> Proposal:
        until, is_newest = taken_at(backup), backup == self.evidence.backups[0]
        warnings = self._damage_warnings(backup)
        newest = "The newest intact backup" if self.evidence.damage_note else "The newest backup"
        title = newest if is_newest else "An earlier backup"
        later_losses = [each for each in self.losses if each.backup == backup]
        if later_losses:
            title = f"The last backup before this loss: {later_losses[0]}"
        warnings += self.evidence.backup_warnings(backup)
        return Proposal(
            "restore",
            title,
            METHODS[self.situation],
            _loss(until),
            until,
            warnings,
            backup=backup,
            mode=self.mode,
        )

    def _damage_warnings(self, backup: BackupJob) -> list[str]:
        """Return warnings about the damage that a backup contains, or may contain."""
        until = taken_at(backup)
        warnings = self._included(backup.completed_at or until)
        if not warnings:
            contained = [f"Already in this backup: {each}." for each in self.losses if each.seen_at <= until]
            warnings = first_of(contained, MAX_INCIDENTS)
        is_damage_known = bool(self.losses) or any(each.is_open for each in self.incidents)
        if self.situation == Situation.DATABASE and not is_damage_known:
            warnings.append("pgbr cannot tell whether this backup already contains the damage.")
        return warnings

    def _before(self, incident: Incident) -> Proposal:
        title = f"Just before: {incident}"
        found = self._recovery(title, incident.just_before)
        for burst in in_bursts(self.incidents):
            if burst.members[0] is incident and burst.changes_tables:
                steps = read_steps(self.evidence, burst)
                found = self._recovery(title, steps.just_before)
                found = replace(found, steps=steps.steps, warnings=[*found.warnings, *steps.warnings])
        if later := [str(each) for each in self.incidents if each.is_open and each.time > incident.time]:
            listed = join_first(later, MAX_INCIDENTS, "; ")
            found = replace(found, method=f"{found.method} This also takes back the later changes: {listed}.")
        if incident.transaction or found.until != incident.just_before:
            return found
        return replace(found, point=incident.point, time="")

    def _latest(self) -> Iterator[Proposal]:
        ends = [chain.end for chain in self.evidence.chains[-1:] if chain.end]
        for end in ends or [window.end for window in merged_windows(self.evidence.chains)[-1:]]:
            yield self._recovery("The latest stored state", end)

    def _recovery(self, title: str, until: datetime) -> Proposal:
        method = METHODS[self.situation]
        loss = _loss(until) + self.evidence.unlogged_loss(until)
        return Proposal(
            "recovery",
            title,
            method,
            loss,
            until,
            self._included(until),
            time=until.isoformat(),
            mode=self.mode,
        )

    def _included(self, moment: datetime) -> list[str]:
        """Return a warning for each recent incident whose damage the database had at a time."""
        found = [each for each in self.incidents if each.time <= moment <= (each.restored_at or moment)]
        return first_of(
            [f"This does not take back: {each} at {clock(each.time)}." for each in found], MAX_INCIDENTS
        )


def _loss(until: datetime) -> str:
    return f"Everything that was written after {clock(until)}, in all tables."


def _rank(proposal: Proposal, limit: datetime | None) -> tuple[bool, bool, datetime | None]:
    """Prefer a source that precedes `limit`, then one that is whole and failed no drill, then the newest."""
    backup = proposal.backup
    end = backup.completed_at if backup else proposal.until
    is_sound = backup is None or (backup.scope.is_full and backup.proof != DrillOutcome.FAILED)
    return limit is None or (end is not None and end <= limit), is_sound, proposal.until
