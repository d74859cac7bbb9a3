"""The description of what a drill compared, for its page and for the `drill` command."""

from __future__ import annotations

from jobs.drill.result import (
    CONTENTS_COMPARED,
    LEGACY_NOT_COMPARED,
    NOT_COMPARED_PREFIX,
    SOURCE_COMPARED,
    FingerprintComparison,
)
from jobs.models import RestoreJob
from jobs.models.history import DrillOutcome
from jobs.runtime.summaries import warnings_of
from pgbr.postgres.fingerprint import parse_fingerprint
from pgbr.postgres.fingerprint.access import ACCESS_KINDS

# This starts the last line of the log of a point-in-time recovery drill.
SAMPLE_COMPARED = "pgbr: compared with the recovered server: "
INCREMENTAL_COMPARED = "equals a replay from"  # in that log


def describe_comparison(drill: RestoreJob) -> str:
    """Describe what a passed drill compared with its backup's fingerprint, or return "" if that is unknown.

    A failed drill may not have reached the comparison. If it did, its error lists the differences.
    """
    skipped = any(one.startswith((NOT_COMPARED_PREFIX, LEGACY_NOT_COMPARED)) for one in warnings_of(drill))
    if drill.proof not in (DrillOutcome.PASSED, DrillOutcome.WITH_GAPS) or skipped:
        return ""
    _, sampled, amount = (drill.log or "").rpartition(SAMPLE_COMPARED)
    if drill.kind.pitr and sampled:
        text = f"{amount.strip()}, as a sample. The loaded values match the recovered server."
        if INCREMENTAL_COMPARED in drill.log:
            text += " All rows of the newest incremental base backup match a replay of the WAL."
        return text
    _, logged, rest = (drill.log or "").rpartition(SOURCE_COMPARED)
    compared = rest.partition("\n")[0] if logged else _infer_comparison(drill)
    if not compared:
        return ""
    result = "They match the source at the time of the backup"
    if CONTENTS_COMPARED in rest:
        result += ", and every restored row matches the backup file"
    else:
        compared = compared.replace("(row counts)", "(row counts only, not contents)")
    gaps = "" if drill.proof == DrillOutcome.PASSED else ", except for the gaps listed in the warnings"
    return f"{compared.capitalize()}. {result}{gaps}."


def _infer_comparison(drill: RestoreJob) -> str:
    """Describe the drill of an earlier release, which compared all rows only if it had no gaps."""
    recorded = parse_fingerprint(drill.backup.manifest_dict.get("fingerprint")) if drill.backup else None
    if recorded is None:
        return ""
    rows = recorded.rows if drill.proof == DrillOutcome.PASSED else {}
    kinds = frozenset(recorded.kinds).difference(ACCESS_KINDS)
    return FingerprintComparison([], [], rows, recorded.level, kinds).describe()
