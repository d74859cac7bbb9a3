"""The advice for a report's conflicts, which pages, commands and errors all present.

It proposes only options that lose nothing. Adjusting a counter and trusting keys are the user's decisions.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.conventions import COUNT, Bookkeeping, bookkeeping_of
from jobs.repair.engine.model.report import Conflict, RepairReport
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import format_names

KEEP_ADVICE = "To revert those rows except for such a column, use `--keep-column`."
ADJUST_ADVICE = (
    "If a number is a total that later writes added to, take back only the mistake's difference with "
    "`--adjust-column {}`. If it was corrected or set on purpose, keep it."
)
SKIP_ADVICE = "To change only the rows without a conflict, use `--skip-conflicts`."
ONLY_DELETES = "Do not skip the conflicts: the repair would delete rows, and bring nothing back."
LEAVES_OUT = "Do not skip the conflicts: other rows may depend on those of {} that would be left out."
LEAVES_TREE = "Do not skip the conflicts: the rest would be repaired without its place in the tree."
SPLITS = (
    "Do not skip the conflicts: inserted rows would stay, but rows of {} that may belong to them would be "
    "deleted."
)
INSTEAD_OF_SPLITTING = (
    "Instead of skipping, first revert the later edits, which the table's history lists. Or delete the rows "
    "with conflicts and their related rows yourself. To keep such a row, preview again, and leave it and its "
    "related rows out with `--where`, as in {}<>VALUE."
)
INSTEAD_OF_SKIPPING = "Instead, correct these rows in the application, or first revert their later changes."
KEEP_BOOKKEEPING = "Keep the later value of {}, which only records the row's last change."
KEEP_KEYS = "Use `--keep-column` for {}. The keys that were changed again stay, and the others are reverted."
PASSING = "Such rows were deleted within seconds and no table refers to them, as with a session."
# These conflicts concern rows that the mistake inserted, so skipping them leaves no old row missing.
OF_INSERTS = (reasons.REWRITTEN, reasons.MOVED, reasons.KEY_EDITED, reasons.REFERRED_TO)


@dataclass(frozen=True)
class Advice:
    report: RepairReport

    @property
    def keep_columns(self) -> list[str]:
        """The columns whose later values it proposes to keep, as values of `--keep-column`."""
        names: set[str] = set()
        for conflict in self.report.conflicts:
            names.update(self.column_option(conflict.table, name) for name in self.to_keep(conflict))
        return sorted(names)

    @property
    def _partly_mergeable(self) -> set[str]:
        options: set[str] = set()
        for table, names in self.report.partly_mergeable.items():
            options.update(self.column_option(table, name) for name in names)
        return options

    def column_option(self, table: str, column: str) -> str:
        """Return TABLE.COLUMN for an option, or only the column if an earlier release made the report."""
        pattern = self.report.outline_of(table).pattern
        return f"{pattern}.{name_pattern(column)}" if pattern else column

    @property
    def counts(self) -> list[str]:
        """The counters whose names say that they count other rows, so that adjusting is usually right."""
        return [name for name in self.report.counters if COUNT.fullmatch(name.rpartition(".")[2].strip('"'))]

    @property
    def remaining(self) -> list[Conflict]:
        """The conflicts that `keep_columns` does not resolve."""
        return [one for one in self.report.conflicts if not self._is_resolved(one)]

    @property
    def against_skipping(self) -> str:
        """Why skipping the conflicts would do harm, or ""."""
        report = self.report
        deletes = any(table.deleted for table in report.tables)
        misses_rows = any(one.template not in OF_INSERTS for one in report.lasting_conflicts)
        if deletes and misses_rows and not self._restores_anything():
            return ONLY_DELETES
        if any(one.template == reasons.OVERLAP for one in report.conflicts):
            return LEAVES_TREE
        if report.needed:
            return LEAVES_OUT.format(format_names(report.needed))
        if report.dependent:
            return SPLITS.format(format_names(report.dependent))
        return ""

    @property
    def instead_of_skipping(self) -> str:
        """The advice for rows that were changed later if skipping them would do harm, or else ""."""
        is_open = any(conflict.columns for conflict in self.remaining)
        return INSTEAD_OF_SKIPPING if self.against_skipping and is_open else ""

    @property
    def without_inserts(self) -> list[str]:
        """The options that revert only a preview's other changes, if skipping would split inserted rows."""
        kinds = {group.kind for group in self.report.groups if group.rows > group.unchanged}
        if not (self.report.dependent and "inserted" in kinds):
            return []
        return [f"--only={kind}" for kind in sorted(kinds - {"inserted"})]

    def instead_of_splitting(self, column: str) -> str:
        """Return the ways to keep inserted rows together. `column` identifies the rows with conflicts."""
        ways = INSTEAD_OF_SPLITTING.format(column)
        if not self.without_inserts:
            return ways
        return f"{ways} To keep all inserted rows, use `{' '.join(self.without_inserts)}`."

    @property
    def options(self) -> str:
        """The options to add to `--apply`. They include `--preview` if the result must be checked first."""
        words = []
        for name in self.keep_columns:
            words += ["--keep-column", name]
        if self.can_apply and self.remaining:
            words.append("--skip-conflicts")
        elif not self.can_apply:
            words += [*self.without_inserts, "--preview"]
        return shlex.join(words)

    @property
    def can_apply(self) -> bool:
        """Whether the advice can be applied without another preview.

        Keeping columns changes which rows would be skipped, so doing both needs another preview.
        """
        return not self.remaining or not (self.keep_columns or self.against_skipping)

    def bookkeeping(self, conflict: Conflict) -> list[str]:
        """Return the columns of a conflict that only record the row's last change."""
        return [name for name in conflict.columns if name in self._bookkeeping_in(conflict.table)]

    def to_keep(self, conflict: Conflict) -> list[str]:
        """Return the columns of a conflict that are bookkeeping, or in which only some JSON keys clash."""
        names = [*self.bookkeeping(conflict), *self.report.partly_mergeable.get(conflict.table, ())]
        return [name for name in conflict.columns if name in names]

    def _bookkeeping_in(self, table: str) -> list[str]:
        """Return the columns of a table that only record a row's last change.

        The report of an Undo or of an earlier release has no outline, and lists only the timestamps.
        """
        return self.report.outline_of(table).bookkeeping or self.report.change_times.get(table, [])

    def remedy(self, conflict: Conflict) -> str:
        if self._is_resolved(conflict):
            is_bookkeeping = self.bookkeeping(conflict) == conflict.columns
            return (KEEP_BOOKKEEPING if is_bookkeeping else KEEP_KEYS).format(format_names(conflict.columns))
        if self.report.is_passing(conflict):
            return f"{PASSING} Skipping leaves them deleted."
        remedy = (
            reasons.KEEP if conflict.columns else reasons.REMEDIES.get(conflict.template, reasons.CORRECT)
        )
        if conflict.template == reasons.TAKEN and conflict.table in self.report.doubted:
            remedy = reasons.TRUST  # The conflicting row is somebody else's, and must stay.
        if self.against_skipping:
            return remedy.resolving
        return f"{remedy.resolving} {remedy.skipping}".strip()

    def sentences(self) -> Iterator[str]:
        """Yield the advice for a repair that the conflicts have stopped."""
        report = self.report
        for name in self.keep_columns:
            option = f"`--keep-column {shlex.quote(name)}`"
            if name in self._partly_mergeable:
                yield f"To keep the later keys of {name} and revert its other keys, use {option}."
            else:
                yield f"The column {name} only records a row's last change, so use {option}."
        if report.counters:
            yield ADJUST_ADVICE.format(shlex.quote(report.counters[0]))
        if report.edited_columns:
            yield f"To bring deleted rows back without their edits, use `{report.discard_options}`."
        if any(conflict.reason == reasons.REINSERTED for conflict in report.conflicts):
            yield reasons.REMEDIES[reasons.REINSERTED].resolving
        if any(conflict.columns for conflict in self.remaining):
            yield KEEP_ADVICE
        if self.against_skipping:
            yield f"{self.against_skipping} {self.instead_of_skipping}".strip()
            yield from dict.fromkeys(
                self.remedy(one) for one in self.remaining if not (one.columns or one.is_blocked)
            )
        elif self.remaining:
            yield SKIP_ADVICE if report.has_changes else "No other row needs a change."

    def _restores_anything(self) -> bool:
        """Return whether the repair brings back any rows or values, apart from columns such as updated_at.

        Only a preview has the groups that show which updates changed nothing but such columns.
        """
        rows = sum(one.inserted + one.updated + len(one.added_columns) for one in self.report.tables)
        for group in self.report.groups:
            others = set(group.columns).difference(self._bookkeeping_in(group.table))
            if group.columns and all(bookkeeping_of(name) is Bookkeeping.TIME for name in others):
                rows -= group.rows - group.conflicts - group.unchanged
        return rows > 0

    def _is_resolved(self, conflict: Conflict) -> bool:
        return bool(conflict.columns) and self.to_keep(conflict) == conflict.columns
