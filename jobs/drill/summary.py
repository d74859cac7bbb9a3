"""The description of what a drill compared, for its page and for the `drill` command."""

from __future__ import annotations

from jobs.drill.result import CONTENTS_COMPARED, LEGACY_NOT_COMPARED, NOT_COMPARED_PREFIX
from jobs.models import RestoreJob
from jobs.models.history import Proof
from jobs.pgtools.fingerprint import DATA_KINDS, parse_fingerprint
from jobs.processors.summaries import warnings_of
from jobs.util.text import pluralize

ROW_CHECKS = {
    "full": "row counts and checksums",
    "sample": "row counts and checksums of a sample",
    "counts": "row counts only, not contents",
}


def describe_comparison(drill: RestoreJob) -> str:
    """Describe what a passed drill compared with its backup's fingerprint, or return "" if that is unknown.

    A failed drill may not have reached the comparison. If it did, its error lists the differences.
    """
    manifest = drill.backup.manifest_dict if drill.backup else {}
    fingerprint = parse_fingerprint(manifest.get("fingerprint"))
    passed = drill.proof in (Proof.PROVEN, Proof.PARTLY)
    skipped = any(one.startswith((NOT_COMPARED_PREFIX, LEGACY_NOT_COMPARED)) for one in warnings_of(drill))
    if not passed or fingerprint is None or skipped:
        return ""
    parts = []
    with_file = CONTENTS_COMPARED in (drill.log or "")
    if rows := fingerprint.rows:
        amount = f"{pluralize(sum(rows.values()), 'row')} in {pluralize(len(rows), 'table')}"
        checks = (
            "row counts" if with_file and fingerprint.level == "counts" else ROW_CHECKS[fingerprint.level]
        )
        parts.append(f"{amount} ({checks})")
    if fingerprint.kinds.keys() - set(DATA_KINDS):
        parts.append("object definitions")
    if not parts:
        return ""
    result = "They match the source at the time of the backup"
    if with_file:
        result += ", and every restored row matches the backup file"
    gaps = "" if drill.proof == Proof.PROVEN else ", except for the gaps listed in the warnings"
    return f"{' and '.join(parts).capitalize()}. {result}{gaps}."
