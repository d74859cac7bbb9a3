"""Compare a restored database with the fingerprint of its dump, and derive the drill's result."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from jobs.drill.dependencies import RequiredObjects
from jobs.drill.failures import (
    BAD_ROWS,
    SETS_PRIVILEGES,
    classify_errors,
    is_about_money,
    is_about_partition_bounds,
    is_mentioned,
    is_owner_refused,
    may_lose_rows,
    missing_object,
)
from jobs.models.history import DrillOutcome
from jobs.runtime.control import JobControl
from jobs.target import sessions
from jobs.target.lock import TargetLock
from pgbr.postgres import fingerprint
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.fingerprint import DATA_KINDS, Difference, Fingerprint
from pgbr.postgres.fingerprint.access import ACCESS_KINDS, compare_access, has_unmatched_rest
from pgbr.postgres.fingerprint.definitions import BOOTSTRAP_SETTING
from pgbr.postgres.fingerprint.diff import DIFFERS, EXTRA, MISSING, OTHER_CONTENTS
from pgbr.postgres.fingerprint.model import DEFAULT_PRIVILEGE, GRANT, OWNER
from pgbr.postgres.fingerprint.reader import MAX_UNREAD_MESSAGES
from pgbr.postgres.fingerprint.restored_data import DataComparison
from pgbr.util.text import first_of, join_names, pluralize

MAX_GAPS_SHOWN = 20  # of failed statements, and of the differences that they explain
MAX_REASONS_SHOWN = 10
NOT_COMPARED_PREFIX = "The backup was restored, but its data was not compared"
NOT_COMPARED = f"{NOT_COMPARED_PREFIX} with the source because it has no fingerprint."
LEGACY_NOT_COMPARED = "Only that it restores is proven"  # Earlier versions stored this, followed by a reason.
# These start the last lines of a drill's log, which say what it compared with the source and the backup file.
SOURCE_COMPARED = "pgbr: compared with the source: "
CONTENTS_COMPARED = "pgbr: compared with the backup file: "
ROW_CHECKS = {
    "full": "row counts and checksums",
    "sample": "row counts and checksums of a sample",
    "counts": "row counts",
}
SET_CONFIG = "SELECT pg_catalog.set_config(%s, %s, false)"
REFUSED = "Not restored on the drill server"
OUTSIDE = "Not restored, because it needs an object that is not in this backup"
TOO_MANY_OBJECTS = (
    "The owners and privileges of some objects were not compared, because the fingerprint is too small for "
    "their names"
)


@dataclass(frozen=True)
class DrillResult:
    """A drill's result. `reasons` has one sentence for each failure or untested part."""

    proof: DrillOutcome
    reasons: list[str]

    def format_reasons(self) -> str:
        return " ".join(first_of(self.reasons, MAX_REASONS_SHOWN))


def evaluate_drill(
    *,
    missing_extensions: Collection[str],
    errors: Sequence[str],
    compared: FingerprintComparison | None,
    data: DataComparison | None = None,
    unlisted: int = 0,
    gaps: Sequence[str] = (),
    defects: Sequence[str] = (),
    advice: Mapping[str, str] | None = None,
    locale_dependent: Collection[str] = (),
    money_tables: Collection[str] | None = None,
    selection: RequiredObjects | None = None,
) -> DrillResult:
    """Decide whether a drill passed, passed with gaps or failed.

    - `missing_extensions` lists the extensions that the drill's server lacks, and `advice` the remedies.
    - `errors` are the first failed statements, and `unlisted` is the number of later ones.
    - `compared` is None if the backup has no fingerprint.
    - `data` is the comparison with the rows and large objects in the backup file.
    - `gaps` are sentences about anything else that rules out a clean pass, and `defects` fail the drill.
    - See `classify_errors` for `locale_dependent`.
    - `money_tables` may have misread money values. It is None if the source's lc_monetary was used.
    - `selection` is None unless the backup has only some of its database's objects.
    """

    def is_outside(error: str) -> bool:
        return selection is not None and selection.lacks(error) and not BAD_ROWS.matches(error)

    def is_excused(error: str) -> bool:
        return is_outside(error) or (money_tables is not None and is_about_money(error))

    excused, backup_errors = classify_errors(
        errors,
        lacks_extensions=bool(missing_extensions),
        locale_dependent=locale_dependent,
        excuse=is_excused,
    )
    # What follows from an object outside the backup is always named by an error.
    vague = any(not missing_object(error) for error in excused) or (bool(excused) and selection is None)
    failures = [f"Not restored: {error}" for error in backup_errors]
    failures += defects
    explained: list[str] = []
    for one in _merge_differences(compared, data):
        misread = one.kind == "table" and one.name in (money_tables or ()) and one.problem == OTHER_CONTENTS
        # A dump omits the grants that an extension's script makes on its schema.
        scripted = missing_extensions and one.kind == GRANT and one.name.startswith("schema ")
        if unlisted or misread or scripted or _is_explained(one, excused, locale_dependent, vague=vague):
            explained.append(str(one))
        else:
            failures.append(str(one))
    if failures:
        return DrillResult(DrillOutcome.FAILED, _as_sentences(failures))

    untested = list(gaps)
    untested += _describe_missing_extensions(missing_extensions, advice or {})
    untested += _describe_refused(excused, unlisted, is_outside)
    untested += _shorten(explained, "difference", "followed")
    untested += compared.skipped if compared else [NOT_COMPARED]
    if compared and compared.own_snapshot and compared.differences:
        untested.append(_describe_inexact(compared.differences))
    if data:
        untested += _describe_unread(data.unread)
    if untested:
        return DrillResult(DrillOutcome.WITH_GAPS, _as_sentences(untested))
    return DrillResult(DrillOutcome.PASSED, [])


def _merge_differences(
    compared: FingerprintComparison | None, data: DataComparison | None
) -> list[Difference]:
    """Return the differences from the fingerprint, then those from the backup file in other objects."""
    differences = list(compared.differences) if compared and not compared.own_snapshot else []
    if data:
        reported = {(one.kind, one.name) for one in differences}
        differences += [one for one in data.differences if (one.kind, one.name) not in reported]
    return differences


def _describe_inexact(differences: Sequence[Difference]) -> str:
    listed = "; ".join(first_of([str(one) for one in differences], MAX_REASONS_SHOWN))
    return (
        "The standby's rows were counted just before the dump's snapshot, so writes in between can explain "
        f"these differences: {listed}"
    )


def _describe_missing_extensions(names: Collection[str], advice: Mapping[str, str]) -> list[str]:
    sentences: list[str] = []
    for name in names:
        lack = f"The drill server lacks the extension {name}, so objects that need it were not tested."
        sentences.append(f"{lack} {advice.get(name, '')}".rstrip())
    return sentences


def _describe_refused(excused: Sequence[str], unlisted: int, is_outside: Callable[[str], bool]) -> list[str]:
    """Describe the failed statements that do not fail the drill, and count the `unlisted` ones."""
    refused: list[str] = []
    for error in excused:
        cause = OUTSIDE if is_outside(error) else REFUSED
        refused.append(f"{cause}: {error}")
    sentences = _shorten(refused, "statement", "failed")
    if unlisted:
        sentences.append(f"{pluralize(unlisted, 'more statement')} failed for reasons that were not analyzed")
    return sentences


def _shorten(gaps: list[str], noun: str, verb: str) -> list[str]:
    more = len(gaps) - MAX_GAPS_SHOWN
    rest = [f"{pluralize(more, f'more {noun}')} {verb} for such reasons"] if more > 0 else []
    return gaps[:MAX_GAPS_SHOWN] + rest


def _describe_unread(unread: dict[str, str]) -> list[str]:
    found = [f"{name} was not compared with the backup file: {reason}" for name, reason in unread.items()]
    return first_of(found, MAX_UNREAD_MESSAGES, "and {} more were not compared")


def log_comparison(log: str, compared: FingerprintComparison | None, data: DataComparison | None) -> str:
    """Return a drill's log, with last lines about what was compared with the source and the backup file."""
    lines = [log.rstrip()]
    if compared is not None:
        lines.append(f"{SOURCE_COMPARED}{compared.describe()}")
    if data is not None and data.tables:
        lines.append(f"{CONTENTS_COMPARED}{format_amount(data.rows, data.tables)}")
    return "\n".join(lines).lstrip()


def format_amount(rows: int, tables: int) -> str:
    return f"{pluralize(rows, 'row')} in {pluralize(tables, 'table')}"


def _is_explained(
    difference: Difference, refused: Sequence[str], locale_dependent: Collection[str], *, vague: bool
) -> bool:
    """Return whether statements that the drill's server refused explain a fingerprint difference.

    If `vague` is set, any refusal explains a missing object. Missing rows and privileges are explained only
    if an error names their object.
    """
    if difference.kind in ACCESS_KINDS:
        # A new owner also takes over the object's privileges and sequences.
        grants = [error for error in refused if SETS_PRIVILEGES.match(error)]
        return any(map(is_owner_refused, refused)) or _is_named(difference, grants)
    if difference.kind != "table":
        return vague or _is_named(difference, refused)
    # Its rows are counted together with its partitions, and errors name the partitions.
    if difference.name in locale_dependent and any(map(is_about_partition_bounds, refused)):
        return True
    if not difference.name:
        return bool(refused)
    is_definition = difference.problem in (MISSING, DIFFERS, EXTRA)
    return is_mentioned(
        difference.name, [error for error in refused if is_definition or may_lose_rows(error)]
    )


def _is_named(difference: Difference, errors: Sequence[str]) -> bool:
    """Return whether an error has a part of the object's name other than its schema."""
    if not difference.name or difference.kind == DEFAULT_PRIVILEGE:
        return bool(errors)
    parts = re.split(r"\(| to ", difference.name)[0].removeprefix("schema ").split(".")
    return any(is_mentioned(part, errors) for part in parts[1:] or parts)


def _as_sentences(texts: Sequence[str]) -> list[str]:
    return [f"{text.rstrip('.')}." for text in texts]


@dataclass(frozen=True)
class FingerprintComparison:
    """The differences between a restored database and the fingerprint of its dump.

    `skipped` holds sentences about what could not be compared. `rows` has the row counts of the tables that
    match, `level` says how they were compared, and `kinds` are the kinds of objects that were compared.
    With `own_snapshot`, the source may have changed between the fingerprint and the dump.
    """

    differences: list[Difference]
    skipped: list[str]
    rows: Mapping[str, int] = field(default_factory=dict)
    level: str = "counts"
    kinds: frozenset[str] = frozenset()
    own_snapshot: bool = False

    def describe(self) -> str:
        """Return a phrase that lists what was compared, or "" if nothing was."""
        amount = f"{format_amount(sum(self.rows.values()), len(self.rows))} ({ROW_CHECKS[self.level]})"
        parts = {
            amount: bool(self.rows),
            "object definitions": bool(self.kinds.difference(DATA_KINDS, ACCESS_KINDS)),
            "owners": OWNER in self.kinds,
            "privileges": GRANT in self.kinds,
        }
        return join_names([words for words, was_compared in parts.items() if was_compared])

    def without(self, objects: Collection[tuple[str, str]]) -> FingerprintComparison:
        """Return this comparison without the extra objects that have these kinds and names."""
        kept = [
            one for one in self.differences if one.problem != EXTRA or (one.kind, one.name) not in objects
        ]
        return replace(self, differences=kept)


def dump_flags(manifest: Mapping[str, Any]) -> DumpFlags | None:
    """Return the options that a backup was made with, or None if this release does not know them."""
    try:
        return DumpFlags.from_dict(manifest.get("flags") or {})
    except InvalidFlags:
        return None


def compare_fingerprint(
    manifest: dict[str, Any], lock: TargetLock, name: str, control: JobControl, *, with_access: bool = False
) -> FingerprintComparison | None:
    """Compare a restored database with the fingerprint that its backup recorded on the source.

    Return None if the backup has no usable fingerprint. `with_access` says whether owners and privileges were
    restored, which requires a fingerprint that records owners.
    """
    expected, flags = fingerprint.parse_fingerprint(manifest.get("fingerprint")), dump_flags(manifest)
    if expected is None or flags is None:
        return None
    flags = replace(fingerprint.flags_for_copy(flags), no_owner=False)
    if not with_access:
        flags = replace(flags, no_privileges=True)
    with lock.open_session(name) as session, control.kill_on_stop(lambda: sessions.cancel_statement(session)):
        if with_access:
            session.execute(SET_CONFIG, [BOOTSTRAP_SETTING, expected.bootstrap_role])
        found = fingerprint.read_fingerprint(session, flags, expected.level, stop=control.stopped)
    return _compare(expected, found, with_access=with_access)


def _compare(expected: Fingerprint, found: Fingerprint, *, with_access: bool) -> FingerprintComparison:
    differences = [one for one in fingerprint.compare_fingerprints(expected, found) if one.kind != GRANT]
    kinds, skipped = expected.kinds.keys() & found.kinds.keys(), [*expected.unread, *found.unread]
    if with_access:
        differences += compare_access(expected, found)
        skipped += [TOO_MANY_OBJECTS] if has_unmatched_rest(expected, found) else []
    else:
        kinds -= set(ACCESS_KINDS)
    matching = found.rows.keys() - {one.name for one in differences if one.kind == "table"}
    rows = {table: count for table, count in expected.rows.items() if table in matching}
    level = expected.level if expected.encoding == found.encoding else "counts"
    return FingerprintComparison(differences, skipped, rows, level, frozenset(kinds), expected.own_snapshot)
