"""The sentence that opens a preview, such as "Brings back the project 'Harbour', and 120 related rows"."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

from jobs.repair.engine.model.nearby import MAX_TITLES
from jobs.repair.engine.model.report import MAX_SAMPLES, RepairReport, TableOutline, readable_title
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.model.table_counts import TableReport
from pgbr.util.text import join_names, pluralize

MAX_COLUMNS = 3
ACTIONS = {"deleted": "insert", "updated": "update", "inserted": "delete"}  # that revert each kind of change
VERBS = {
    "insert": ("Brings back", "bring back"),
    "update": ("Restores", "restore"),
    "delete": ("Deletes", "delete"),
}
# The first ending that a plural has is replaced.
SINGULARS = ((r"(ss|us|is|news)$", r"\1"), ("ies$", "y"), (r"(ss|us|x|ch|sh)es$", r"\1"), ("s$", ""))


@dataclass(frozen=True)
class Origin:
    """The row of a search or a history from which the user started the preview."""

    table: str
    kind: str
    key: dict[str, str | None] = field(repr=False)
    title: str = field(repr=False)
    columns: list[str]


@dataclass(frozen=True)
class Headline:
    """The `titles` of some rows of `table` stand between two texts, so that a page can set them off."""

    start: str
    titles: list[str] = field(repr=False)
    end: str
    table: str
    is_update: bool = False

    def __str__(self) -> str:
        titles = ", ".join(f'"{one}"' for one in self.titles)
        return f"{self.start} {titles}".rstrip() + self.end


@dataclass(frozen=True)
class _Subject:
    """The `rows` of a table that the headline is about. The repair sets back `columns` in them."""

    table: str
    action: str
    rows: int
    titles: list[str]
    columns: list[str]
    has_conflict: bool = False
    has_parents_titles: bool = False
    has_all_titles: bool = False
    related: int = 0  # Further rows with this action in the table, which only follow from these.


def headline_of(report: RepairReport, samples: Sequence[Sample], origin: Origin | None) -> Headline | None:
    """Return None if the repair changes nothing, or if an earlier release has previewed it."""
    samples = [sample for sample in samples if sample.action != "none"]
    subject = (origin and _from_origin(report, samples, origin)) or _topmost(report, samples)
    if subject is None:
        return None
    thing = _describe(subject, report.outline_of(subject.table))
    verb, infinitive = VERBS[subject.action]
    unnamed = subject.rows - len(subject.titles) if subject.titles else 0
    end = f" and {unnamed:,} more" if unnamed else ""
    if subject.has_parents_titles:  # Many rows can have one parent.
        end = "" if subject.has_all_titles else " and others"
    if subject.has_conflict:
        end += ", first resolve the conflicts."
        return Headline(f"To {infinitive} {thing}", subject.titles, end, subject.table)
    return Headline(
        f"{verb} {thing}",
        subject.titles,
        f"{end}{_rest(report, subject)}.",
        subject.table,
        subject.action == "update",
    )


def titles_of(samples: Iterable[Sample]) -> list[str]:
    return list(dict.fromkeys(sample.label for sample in samples if sample.label))[:MAX_TITLES]


def short_name(table: str) -> str:
    return table.removeprefix("public.")


def _from_origin(report: RepairReport, samples: Sequence[Sample], origin: Origin) -> _Subject | None:
    action = ACTIONS[origin.kind]
    outline = report.outline_of(origin.table)
    is_routine = action == "update" and set(origin.columns) <= set(outline.bookkeeping)
    if is_routine or (outline.is_log and not outline.lead_kind):
        return None
    own = [sample for sample in samples if (sample.table, sample.action) == (origin.table, action)]
    for sample in own:
        if sample.key and all(sample.value(name) == value for name, value in origin.key.items()):
            if not sample.title:
                return None
            children = len(own) - len(_roots(own, outline.parent_column) or own)
            return replace(_subject([sample], rows=1), related=min(children, len(own) - 1))
    # The samples may have ended before the row. It is repaired if all of its table is.
    table = next((one for one in report.tables if one.name == origin.table), TableReport(origin.table))
    is_whole = not (table.conflicts or table.unchanged or origin.table in report.left_out)
    if origin.title and is_whole and _planned(table, action) > len(own):
        return _Subject(
            origin.table,
            action,
            1,
            [readable_title(origin.title)],
            origin.columns if action == "update" else [],
        )
    return None


def _topmost(report: RepairReport, samples: Sequence[Sample]) -> _Subject | None:
    outline = next((table for table in report.outline if table.lead_kind), None)
    if outline is None:
        return None
    action = ACTIONS[outline.lead_kind]
    table = next(one for one in report.tables if one.name == outline.name)
    planned = []
    in_conflict = []
    touched = 0
    for sample in samples:
        if (sample.table, sample.action) != (outline.name, action):
            continue
        if action == "update" and set(sample.changed) <= set(outline.bookkeeping):
            touched += not sample.conflict
        elif sample.conflict:
            in_conflict.append(sample)
        else:
            planned.append(sample)
    own = planned or in_conflict
    if not own:
        return None
    rows = _planned(table, action) - touched if planned else _in_conflict(table, own)
    roots = _roots(own, outline.parent_column)
    if roots and rows == len(own):
        return replace(_subject(roots, len(roots)), related=rows - len(roots))
    return replace(_subject(own, rows), related=touched)


def _in_conflict(table: TableReport, samples: list[Sample]) -> int:
    """The report does not count conflicts by their action, but the samples do unless they were cut."""
    return table.conflicts if len(samples) == MAX_SAMPLES else len(samples)


def _roots(samples: list[Sample], parent_column: str) -> list[Sample]:
    """Return the rows whose parent is not among them, such as a project but not its subprojects."""
    if not parent_column or len(samples[0].key) != 1 or samples[0].action == "update":
        return []
    keys = {sample.value(sample.key[0]) for sample in samples}
    return [sample for sample in samples if sample.value(parent_column) not in keys]


def _subject(samples: list[Sample], rows: int) -> _Subject:
    columns: list[str] = []
    for sample in samples:
        columns += [name for name in sample.changed if name not in columns and not _is_kept(sample, name)]
    first = samples[0]
    titles = titles_of(samples)
    return _Subject(
        first.table,
        first.action,
        rows,
        titles,
        columns,
        has_conflict=bool(first.conflict),
        has_parents_titles=first.has_parents_title,
        has_all_titles=rows <= len(samples) and all(sample.label in titles for sample in samples),
    )


def _is_kept(sample: Sample, name: str) -> bool:
    """A column that was changed again, and is no conflict, does not get its old value."""
    place = sample.columns.index(name)
    if sample.conflict or not (sample.written and sample.current):
        return False
    return sample.written[place] != sample.current[place]


def _planned(table: TableReport, action: str) -> int:
    return {"insert": table.inserted, "update": table.updated, "delete": table.deleted}[action]


def _describe(subject: _Subject, outline: TableOutline) -> str:
    """Return a phrase such as "body of the issue" or "12 rows of issues:", which the titles follow."""
    table = short_name(subject.table)
    if subject.rows == 1 and subject.titles:
        thing = f"the {_noun(subject.table, outline.prefix)}"
    else:
        thing = f"{pluralize(subject.rows, 'row')} of {table}{':' if subject.titles else ''}"
    if subject.has_parents_titles:
        thing = f"{thing.removesuffix(':')} for"
    columns = [name for name in subject.columns if name not in outline.bookkeeping]
    if not columns:
        return thing
    return f"{join_names(columns, MAX_COLUMNS)} {'of' if thing.startswith('the') else 'in'} {thing}"


def _noun(table: str, prefix: str) -> str:
    """Return the words for one row. Both public.categories and public.category_category give "category"."""
    words = table.partition(".")[2].removeprefix(prefix).replace("_", " ").split()
    noun = " ".join(dict.fromkeys(words))
    for ending, replacement in SINGULARS:
        if re.search(ending, noun):
            return re.sub(ending, replacement, noun)
    return noun


def _namesakes(report: RepairReport, table: str) -> dict[str, int]:
    """Count the rows to change in each table of this name in another schema, such as a tenant's."""
    found = {}
    for other in report.tables:
        rows = other.inserted + other.updated + other.deleted
        if rows and other.name != table and other.name.partition(".")[2] == table.partition(".")[2]:
            found[other.name] = rows
    return found


def _in_other_schemas(report: RepairReport, namesakes: dict[str, int], action: str) -> str:
    """Describe the rows of the `namesakes`, with the subject's verb if that is true of them all."""
    rows = sum(namesakes.values())
    alike = sum(_planned(table, action) for table in report.tables if table.name in namesakes)
    verb = VERBS[action][0].lower() if alike == rows else "changes"
    return f"{verb} {pluralize(rows, 'row')} of the same table in {pluralize(len(namesakes), 'other schema')}"


def _rest(report: RepairReport, subject: _Subject) -> str:
    """Return the end of the sentence. It counts other rows of the subject's table apart from the rest."""
    phrases = []
    related = {}
    namesakes = _namesakes(report, subject.table)
    for action, (verb, _) in VERBS.items():
        planned = {table.name: _planned(table, action) for table in report.tables}
        for name in namesakes:
            del planned[name]
        own = planned.pop(subject.table, 0)
        related[action] = sum(planned.values())
        if action == subject.action:
            related[action] += subject.related
            own = max(own - subject.rows - subject.related, 0)
        elif action == "update":  # Such rows have only made room for the subject, as in a sorted list.
            related[action] += own
            continue
        if own:
            phrases.append(f"{verb.lower()} {pluralize(own, 'other row')} of {short_name(subject.table)}")
    if namesakes:
        phrases.append(_in_other_schemas(report, namesakes, subject.action))
    if rows := sum(related.values()):
        is_alike = rows == related[subject.action] and subject.action != "update" and not phrases
        phrases.append(f"{'' if is_alike else 'changes '}{pluralize(rows, 'related row')}")
    return "".join(f", {phrase}" for phrase in phrases[:-1]) + "".join(f", and {one}" for one in phrases[-1:])
