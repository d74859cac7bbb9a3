"""Compare a restored database with the fingerprint of its dump, and derive the drill's result."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any

from jobs.drill.failures import classify_errors, is_about_partition_bounds, is_mentioned
from jobs.models.history import Proof
from jobs.pgtools import fingerprint
from jobs.pgtools.connection.session import decode_name, read_only_transaction
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.fingerprint import Difference
from jobs.pgtools.fingerprint.reader import MAX_UNREAD_MESSAGES
from jobs.pgtools.fingerprint.restored_data import DataComparison
from jobs.processors.control import JobControl
from jobs.restore.target import sessions
from jobs.restore.target.lock import TargetLock
from jobs.util.text import pluralize

MAX_REASONS_SHOWN = 10
NOT_COMPARED_PREFIX = "The backup was restored, but its data was not compared"
NOT_COMPARED = f"{NOT_COMPARED_PREFIX} with the source because it has no fingerprint."
LEGACY_NOT_COMPARED = "Only that it restores is proven"  # Earlier versions stored this, followed by a reason.
# Starts the last line of a drill's log if it compared the contents of rows with the backup file.
CONTENTS_COMPARED = "pgbr: compared with the backup file: "

# Check constraints and partitioned tables that use the database's default collation, whose OID is 100.
LOCALE_DEPENDENT = """
SELECT conname::text FROM pg_catalog.pg_constraint WHERE conbin::text LIKE '%:inputcollid 100 %'
UNION
SELECT n.nspname || '.' || c.relname
FROM pg_catalog.pg_partitioned_table p
JOIN pg_catalog.pg_class c ON c.oid = pg_catalog.pg_partition_root(p.partrelid)
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE p.partstrat = 'r' AND 100 = ANY (p.partcollation::oid[])
"""


@dataclass(frozen=True)
class DrillResult:
    """A drill's result. `reasons` has one sentence for each failure or untested part."""

    proof: Proof
    reasons: list[str]

    def format_reasons(self) -> str:
        shown = self.reasons[:MAX_REASONS_SHOWN]
        more = len(self.reasons) - len(shown)
        return " ".join(shown + ([f"And {more} more."] if more else []))


def evaluate_drill(
    *,
    missing_extensions: Sequence[str],
    errors: Sequence[str],
    compared: FingerprintComparison | None,
    data: DataComparison | None = None,
    unlisted: int = 0,
    gaps: Sequence[str] = (),
    locale_dependent: Collection[str] = (),
) -> DrillResult:
    """Decide whether a drill passed, passed with gaps or failed.

    - `missing_extensions` lists the extensions that the temporary server does not have.
    - `errors` are the first failed statements, and `unlisted` is the number of later ones.
    - `compared` is None if the backup has no fingerprint.
    - `data` is the comparison with the rows and large objects in the backup file.
    - `gaps` are sentences about anything else that rules out a clean pass.
    - See `classify_errors` for `locale_dependent`.
    """
    excused, backup_errors = classify_errors(
        errors, lacks_extensions=bool(missing_extensions), locale_dependent=locale_dependent
    )
    failures = [f"Not restored: {error}" for error in backup_errors]
    untested = list(gaps)
    untested += [
        f"The drill server lacks the extension {name}, so objects that need it were not tested"
        for name in missing_extensions
    ]
    untested += [f"Not restored on the drill server: {error}" for error in excused]
    if unlisted:
        untested.append(f"{pluralize(unlisted, 'more statement')} failed for reasons that were not analyzed")
    differences = list(compared.differences) if compared else []
    reported = {(one.kind, one.name) for one in differences}
    differences += [one for one in (data.differences if data else ()) if (one.kind, one.name) not in reported]
    for difference in differences:
        explained = unlisted or _is_explained(difference, excused, locale_dependent)
        (untested if explained else failures).append(str(difference))
    if failures:
        return DrillResult(Proof.FAILED, [_as_sentence(one) for one in failures])
    untested += compared.skipped if compared else [NOT_COMPARED]
    untested += _describe_unread(data.unread) if data else []
    return DrillResult(Proof.PARTLY if untested else Proof.PROVEN, [_as_sentence(one) for one in untested])


def _describe_unread(unread: dict[str, str]) -> list[str]:
    found = [f"{name} was not compared with the backup file: {reason}" for name, reason in unread.items()]
    more = len(found) - MAX_UNREAD_MESSAGES
    return found[:MAX_UNREAD_MESSAGES] + ([f"and {more} more were not compared"] if more > 0 else [])


def log_comparison(log: str, data: DataComparison | None) -> str:
    """Return a drill's log, with a last line about the rows that were compared with the backup file."""
    if data is None or not data.tables:
        return log
    amount = f"{pluralize(data.rows, 'row')} in {pluralize(data.tables, 'table')}"
    return f"{log.rstrip()}\n{CONTENTS_COMPARED}{amount}".lstrip()


def _is_explained(difference: Difference, refused: Sequence[str], locale_dependent: Collection[str]) -> bool:
    """Return whether statements that the drill's server refused explain a fingerprint difference.

    Any refusal explains a missing object, but missing rows are explained only if an error names their table.
    """
    if difference.kind != "table":
        return bool(refused)
    # Its rows are counted together with its partitions, and errors name the partitions.
    if difference.name in locale_dependent and any(map(is_about_partition_bounds, refused)):
        return True
    return is_mentioned(difference.name, refused)


def _as_sentence(text: str) -> str:
    return f"{text.rstrip('.')}."


@dataclass(frozen=True)
class FingerprintComparison:
    """The differences between a restored database and the fingerprint of its dump.

    `skipped` holds sentences about what could not be compared.
    """

    differences: list[Difference]
    skipped: list[str]


def compare_fingerprint(
    manifest: dict[str, Any], lock: TargetLock, name: str, control: JobControl
) -> FingerprintComparison | None:
    """Compare a restored database with the fingerprint that its backup recorded on the source.

    Return None if the backup has no usable fingerprint. Owners and privileges are not compared, because a
    drill does not restore them.
    """
    expected = fingerprint.parse_fingerprint(manifest.get("fingerprint"))
    if expected is None:
        return None
    try:
        flags = fingerprint.flags_for_copy(DumpFlags.from_dict(manifest.get("flags") or {}))
    except InvalidFlags:
        return None
    flags = replace(flags, no_privileges=True)
    with lock.open_session(name) as session, control.kill_on_stop(lambda: sessions.cancel_statement(session)):
        found = fingerprint.read_fingerprint(session, flags, expected.level, stop=control.stopped)
    differences = fingerprint.compare_fingerprints(expected, found)
    return FingerprintComparison(differences, [*expected.unread, *found.unread])


def find_locale_dependent(lock: TargetLock, name: str) -> set[str]:
    """Return the check constraints and partitioned tables that may reject valid rows in another locale."""
    with lock.open_session(name) as session, read_only_transaction(session):
        return {decode_name(found) for (found,) in session.execute(LOCALE_DEPENDENT)}
