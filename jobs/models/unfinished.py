"""The rule for unfinished jobs, for a history row, for a queryset and for raw SQL.

A job is unfinished if it wrote to a database and completed, but statements failed or a risk says that damage
is left. Its status is still "completed".
"""

from __future__ import annotations

from typing import Any

from django.db.models import Q

from jobs.kinds import KINDS
from jobs.risks.table import Effect

UNFINISHED = Effect.UNFINISHED.value  # Lists also accept it as a status to filter by.
# Drills, previews and row histories share the table of restores, but leave no damage.
_WRITING_KINDS = [kind for kind in KINDS.values() if kind.writes]

UNFINISHED_ROWS = (
    Q(status="completed")
    & Q(kind__in=_WRITING_KINDS)
    & (Q(failed_statements__gt=0) | Q(risks__contains=[{"effect": UNFINISHED}]))
)


def unfinished_sql(row: str) -> str:
    """Return the condition that the restore or migration with the alias `row` is unfinished."""
    kinds = ", ".join(f"'{kind}'" for kind in _WRITING_KINDS)
    has_risk = f"{row}.risks @> jsonb_build_array(jsonb_build_object('effect', '{UNFINISHED}'))"
    is_left = f"({row}.failed_statements > 0 OR {has_risk}) IS TRUE"
    return f"({row}.status = 'completed' AND {row}.kind IN ({kinds}) AND {is_left})"


def is_unfinished(row: Any) -> bool:
    """Return whether a restore's or migration's history row is that of an unfinished job."""
    if row.status != "completed" or not row.kind.writes:
        return False
    return row.failed_statements > 0 or bool(_damage(row))


def needs_attention(row: Any) -> bool:
    """Return whether a job left damage that nobody accepted, which commands and channels then report.

    Statements only fail with `--continue-on-error`, which accepts that.
    """
    return is_unfinished(row) and not all(risk["accepted"] for risk in _damage(row))


def _damage(row: Any) -> list[dict[str, Any]]:
    return [risk for risk in row.risks or () if risk["effect"] == UNFINISHED]
