"""Selecting backups by scope in SQL. The conditions mirror `jobs.pgtools.scope.scope_of`.

They apply to any model with a `flags` column: backups and schedules.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from django.db.models import F, Func, Q, QuerySet, Subquery
from django.db.models.functions import Coalesce
from django.utils import timezone

from jobs.models.history import BackupJob
from jobs.pgtools.options import SECTIONS
from jobs.pgtools.scope import EXCLUDING_ROWS, MATCH_ALL, SELECTING, Coverage
from jobs.units import in_time


def has_data() -> Q:
    no_rows = _any(Q(flags__contains={name: [pattern]}) for name in EXCLUDING_ROWS for pattern in MATCH_ALL)
    return ~(Q(flags__contains={"schema_only": True}) | _lacks_sections(["data"]) | no_rows)


def is_full() -> Q:
    selects = _any(Q((f"flags__{name}__0__isnull", False)) for name in SELECTING)
    switches = _any(Q(flags__contains={name: True}) for name in ("data_only", "enable_row_security"))
    return has_data() & ~(selects | switches | _lacks_sections(list(SECTIONS)))


def covers(coverage: Coverage) -> Q:
    """Match rows whose coverage is at least `coverage`."""
    if coverage is Coverage.FULL:
        return is_full()
    return has_data() if coverage is Coverage.SOME_DATA else Q()


def preferred(backups: QuerySet[BackupJob]) -> BackupJob | None:
    """Return the newest full backup, otherwise the newest with data, otherwise the newest."""
    return next((found for rows in _by_coverage(backups) if (found := rows.first())), None)


def preferred_value(backups: QuerySet[BackupJob], value: str | Func) -> Coalesce:
    """Return a subquery for one column or expression of the `preferred` backup. It must not be nullable."""
    expression = F(value) if isinstance(value, str) else value
    return Coalesce(*(Subquery(rows.values(value=expression)[:1]) for rows in _by_coverage(backups)))


def explain_choice(chosen: BackupJob, newest: BackupJob) -> str:
    """Explain why the `preferred` backup is partial or is not the newest; "" if it is neither."""
    used = f"{chosen.scope.description}, {_age(chosen.completed_at)} old"
    sentences = []
    if not chosen.scope.is_full:
        which = "backup with data" if chosen.scope.has_data else "backup"
        sentences.append(f"{chosen.database_name} has no full backup. Using the newest {which}: {used}.")
    elif newest.pk != chosen.pk:
        sentences.append(f"Using the newest full backup of {chosen.database_name}: {used}.")
    if newest.pk != chosen.pk:
        skipped = f"{newest.scope.description}, {_age(newest.completed_at)} old"
        sentences.append(f"Skipped a newer partial backup: {skipped} ({newest.pk}).")
    return " ".join(sentences)


def _by_coverage(backups: QuerySet[BackupJob]) -> list[QuerySet[BackupJob]]:
    return [backups.filter(covers(each)).order_by("-completed_at") for each in sorted(Coverage, reverse=True)]


def _lacks_sections(names: list[str]) -> Q:
    limited = _any(Q(flags__contains={"section": [name]}) for name in SECTIONS)
    return limited & ~Q(flags__contains={"section": names})


def _any(conditions: Iterable[Q]) -> Q:
    return Q(*conditions, _connector=Q.OR)


def _age(moment: datetime | None) -> str:
    now = timezone.now()
    return in_time(max((now - (moment or now)).total_seconds(), 0))
