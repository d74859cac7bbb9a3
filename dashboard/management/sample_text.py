"""A repair's sample rows as tables that fit a terminal."""

from __future__ import annotations

import shutil
from bisect import bisect_left
from collections.abc import Sequence
from itertools import groupby
from os.path import commonprefix

from dashboard.management.text import format_table, printable
from jobs.repair.engine.model.conventions import bookkeeping_of, holds_secret
from jobs.repair.engine.model.reasons import for_display
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.model.value_parts import ValuePart
from pgbr.logs import escape_controls
from pgbr.util.text import pluralize

PIPE_WIDTH = 120
MAX_TABLES = 20
GAP = 2  # between columns
MIN_CHARS = 10  # of a value. Columns are left out rather than cut further.
CONTEXT_CHARS = 4  # before the first difference
WHOLE = "To see all columns and longer values, add `--verbosity 2` or `--json`."


def format_samples(samples: Sequence[Sample], *, is_whole: bool) -> list[str]:
    """Return the lines that show the samples, with one text table for each database table.

    With `is_whole`, all columns are shown in full. Otherwise, the main ones are cut to fit the terminal.
    """
    width = shutil.get_terminal_size((PIPE_WIDTH, 0)).columns
    lines = []
    is_shortened = False
    tables = [(table, list(rows)) for table, rows in groupby(samples, lambda sample: sample.table)]
    others = 0 if is_whole else max(len(tables) - MAX_TABLES, 0)
    for table, rows in tables[: len(tables) - others]:
        has_both = any(sample.old is not None and sample.current is not None for sample in rows)
        heading = f"Sample rows of {table} (old -> current):" if has_both else f"Sample rows of {table}:"
        whole = _table(rows, _all_columns(rows), max_chars=None)
        shown = whole if is_whole else _fitted(rows, width)
        is_shortened = is_shortened or shown != whole
        lines += ["", printable(heading), *shown]
    if others:
        lines += ["", f"The samples of {pluralize(others, 'more table')} are not shown."]
    if any(sample.changed for sample in samples):
        lines.append("* marks the values that the repair sets back.")
    if is_shortened or others:
        lines.append(WHOLE)
    return lines


def format_value(value: str | None) -> str:
    return "(null)" if value is None else escape_controls(value)


def _fitted(samples: list[Sample], width: int) -> list[str]:
    """Return a table that fits `width`. Shorten its values first, and then leave out its last columns."""
    names = _main_columns(samples)[: max(1, width // (GAP + 1))]

    def is_too_wide(columns: int, max_chars: int) -> bool:
        return max(map(len, _table(samples, names[:columns], max_chars))) > width

    counts = range(1, len(names) + 1)
    fitting = bisect_left(counts, True, key=lambda columns: is_too_wide(columns, MIN_CHARS))
    if not fitting:
        return [_cut(line, width) for line in _table(samples, names[:1], MIN_CHARS)]
    longer = range(MIN_CHARS + 1, width + 1)
    added = bisect_left(longer, True, key=lambda max_chars: is_too_wide(fitting, max_chars))
    return _table(samples, names[:fitting], MIN_CHARS + added)


def _all_columns(samples: list[Sample]) -> list[str]:
    names: dict[str, None] = {}
    for sample in samples:
        names |= dict.fromkeys(sample.columns)
    return list(names)


def _main_columns(samples: list[Sample]) -> list[str]:
    """Return the key, the title and the changed columns, with those such as updated_at last.

    The other columns follow, apart from secrets, if the table has no key or a condition selected an unchanged
    row. They also follow if the table has no title column and some sample is not an update.
    """
    names = _all_columns(samples)
    key = samples[0].key
    changed = set()
    for sample in samples:
        changed.update(sample.changed)
        if sample.action != "update" and sample.old and sample.current:
            triples = zip(sample.columns, sample.old, sample.current, strict=True)
            changed.update(name for name, old, current in triples if old != current)
    first = [*key, *samples[0].title_columns[:1]]
    first += sorted((name for name in names if name in changed), key=lambda name: bool(bookkeeping_of(name)))
    is_looked_up = any(sample.action == "none" and not sample.stays for sample in samples)
    is_unknown = not samples[0].title_columns and any(sample.action != "update" for sample in samples)
    if is_looked_up or is_unknown or not key:
        first += [name for name in names if not holds_secret(samples[0].table, name)]
    return list(dict.fromkeys(first))


def _table(samples: list[Sample], names: list[str], max_chars: int | None) -> list[str]:
    head = ["ACTION", *map(printable, names)]
    rows = []
    for sample in samples:
        rows.append([_action(sample, max_chars), *(_cell(sample, name, max_chars) for name in names)])
    if any(sample.has_parents_title for sample in samples):
        head.append("FOR")
        for row, sample in zip(rows, samples, strict=True):
            row.append(_cut(escape_controls(sample.parents_title), max_chars))
    return format_table(head, rows)


def _action(sample: Sample, max_chars: int | None) -> str:
    action = "no change" if sample.action == "none" else sample.action
    if sample.stays:
        action = "conflicting row" if sample.conflict else "inserted, stays"
    if not sample.conflict:
        return action
    reason = printable(for_display(sample.conflict))
    if max_chars and len(reason) > max_chars:
        return f"{action} (conflict)"
    return f"{action} (conflict: {reason})"


def _cell(sample: Sample, name: str, max_chars: int | None) -> str:
    if name not in sample.columns:
        return ""
    if max_chars and sample.parts_of(name):
        return "*" + _cut("; ".join(map(_format_part, sample.parts_of(name))), 2 * max_chars)
    at = sample.columns.index(name)
    values = list(dict.fromkeys(format_value(row[at]) for row in (sample.old, sample.current) if row))
    if max_chars and len(values) > 1 and max(map(len, values)) > max_chars:
        start = len(commonprefix(values)) - CONTEXT_CHARS  # noqa: RUF071  # not paths
        if start > 1:
            values = [f"…{value[start:]}" for value in values]
    mark = "*" if name in sample.changed else ""
    return mark + " -> ".join(_cut(value, max_chars) for value in values)


def _format_part(part: ValuePart) -> str:
    old, current = ("(none)" if text is None else escape_controls(text) for text in (part.old, part.current))
    return f"{escape_controls(part.name)}: {old} -> {current}"


def _cut(text: str, max_chars: int | None) -> str:
    return text if max_chars is None or len(text) <= max_chars else f"{text[: max_chars - 1]}…"
