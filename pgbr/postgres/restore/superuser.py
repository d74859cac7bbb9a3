"""The entries of an archive that need a superuser, and what else is lost if they are skipped."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import Relations
from pgbr.postgres.dumpfiles.archive.select import ATTACHED_KINDS, describe_entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script.errors import ScriptFailed
from pgbr.postgres.dumpfiles.script.superuser import (
    CAST_PROBE,
    FOREIGN_KINDS,
    SKIPPABLE_KIND,
    superuser_object,
)
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.hints import Attempt
from pgbr.postgres.restore.scope import restore_scope
from pgbr.util.text import join_first

MAX_LISTED = 100
TYPE_KINDS = frozenset({"TYPE", "DOMAIN", "TABLE", "VIEW", "MATERIALIZED VIEW", "FOREIGN TABLE"})
# These are skipped with their object and are not named.
PART_KINDS = ATTACHED_KINDS | {"MATERIALIZED VIEW DATA", "INDEX ATTACH", "SUBSCRIPTION TABLE", "SHELL TYPE"}
INSTALL_FIRST = (
    "Install the package of any extension that the server lacks. If the role is not a superuser, connect as "
    "one, or have the extensions installed in an empty database and restore into it."
)
BLOCKED_ADVICE = (
    f"{INSTALL_FIRST} Otherwise, leave those tables out with `--exclude-table` or `--exclude-schema`."
)
SKIP_ADVICE = (
    "To skip them, use `--preset managed` or `--skip-superuser-objects`. To keep them, connect as a "
    "superuser."
)


@dataclass(frozen=True)
class Skips:
    """The result of skipping some entries of an archive.

    - `ids`: the dump ids to leave out.
    - `refused`, `dependents`: the labels of those entries, and of the objects that are skipped with them.
    - `blocked`: the labels of the tables, rows and rules about rows that need them. These are never skipped.
    - `kept`: the labels of the objects that the target already has and the role cannot drop.
    """

    ids: frozenset[int]
    refused: list[str]
    dependents: list[str]
    blocked: list[str]
    kept: Collection[str] = ()


def candidate_scope(toc: Toc, flags: RestoreFlags, mode: str) -> Toc:
    """Return the entries that a restore includes, plus omitted subscriptions if those are to be reported."""
    if flags.skip_superuser_objects:
        flags = replace(flags, no_subscriptions=False)
    return restore_scope(toc, flags, mode).toc


def split_foreign(scope: Toc, foreign: Collection[str]) -> tuple[Toc, list[str]]:
    """Take the entries for `TargetFacts.foreign_objects` out of `scope`, with their comments and privileges.

    Return the other entries, and the labels of those objects.
    """
    if not foreign:
        return scope, []
    labels = {}
    for entry in scope.entries:
        name = f"{entry.schema}.{entry.name}" if entry.schema else entry.name
        if (label := f"{FOREIGN_KINDS.get(entry.kind, '').lower()} {name}") in foreign:
            labels[entry.dump_id] = label
    if not labels:
        return scope, []
    rest = (
        entry
        for entry in scope.entries
        if entry.dump_id not in labels
        # An entry depends on its own object first, and then on that object's schema.
        and not (entry.kind in ATTACHED_KINDS and entry.depends_on and entry.depends_on[0] in labels)
    )
    return replace(scope, entries=tuple(rest)), list(labels.values())


def superuser_entries(toc: Toc) -> dict[int, str]:
    """Map the dump id of each entry that needs a superuser, other than an extension, to its probe."""
    probes = {}
    for entry in toc.entries:
        if not SKIPPABLE_KIND.fullmatch(entry.kind):
            continue
        if found := superuser_object(entry.definition.encode("utf-8", "replace")):
            probes[entry.dump_id] = found.probe
        elif entry.kind == "CAST" and not any(one.kind in TYPE_KINDS for one in _parents(toc, entry)):
            probes[entry.dump_id] = CAST_PROBE  # A cast needs the owner of one of its types.
    return probes


def _parents(toc: Toc, entry: Entry) -> list[Entry]:
    return [toc.by_id[dump_id] for dump_id in entry.depends_on if dump_id in toc.by_id]


def extension_parts(toc: Toc) -> list[Entry]:
    """Return the rows, sequence values and privileges of objects that the archive does not define.

    Such objects belong to an extension or to PostgreSQL. The archive does not record to which.
    """
    return [
        entry
        for entry in toc.entries
        if entry.kind in ("TABLE DATA", "SEQUENCE SET", "ACL")
        and entry.schema
        and all(parent.kind in ("ACL", "SCHEMA") for parent in _parents(toc, entry))
    ]


def plan_skips(toc: Toc, refused: Collection[int], orphaned: Iterable[Entry] = ()) -> Skips:
    """Follow the archive's dependencies from the dump ids `refused`.

    `orphaned` are the `extension_parts` whose extension is among them.
    """
    if not refused:
        return Skips(frozenset(), [], [], [])
    children = _children(toc)
    ids = set(refused)
    held: dict[int, Entry] = {}
    pending = list(orphaned)
    for dump_id in refused:
        pending += children[dump_id]
    cron = _unusable_cron_entries(toc, ids)
    pending += [toc.by_id[dump_id] for dump_id in cron]
    while pending:
        entry = pending.pop()
        if entry.dump_id in ids or entry.dump_id in held:
            continue
        if entry.kind in PART_KINDS or _is_skippable(entry) or entry.dump_id in cron:
            ids.add(entry.dump_id)
            pending += children[entry.dump_id]
        else:
            held[entry.dump_id] = entry
    if held:
        _skip_with_their_relations(toc, children, ids, held)
    named = [entry for entry in toc.entries if entry.dump_id in ids and entry.kind not in PART_KINDS]
    refused_labels: list[str] = []
    dependents: list[str] = []
    for entry in named:
        if entry.dump_id in refused:
            refused_labels.append(_label(entry))
        else:
            dependents.append(_label(entry))
    blocked = sorted(map(_label, held.values()))
    return Skips(frozenset(ids), refused_labels, dependents, blocked)


def _unusable_cron_entries(toc: Toc, refused: set[int]) -> set[int]:
    """Return the dump ids of pg_cron's rows and privileges if that extension is refused.

    Its jobs are not the application's rows, and are of no use without it.
    """
    cron_is_refused = any(
        one.dump_id in refused and (one.kind, one.name) == ("EXTENSION", "pg_cron") for one in toc.entries
    )
    if not cron_is_refused:
        return set()
    ids = {one.dump_id for one in extension_parts(toc) if one.schema == "cron"}
    ids |= {one.dump_id for one in toc.entries if (one.kind, one.name) == ("ACL", "SCHEMA cron")}
    return ids


def _skip_with_their_relations(
    toc: Toc, children: dict[int, list[Entry]], skipped: set[int], held: dict[int, Entry]
) -> None:
    """Move the triggers, rules and defaults of skipped views and foreign tables from `held` to `skipped`."""
    relations = Relations(toc)
    for dump_id, entry in list(held.items()):
        relation = relations.of.get(dump_id, ("", ""))
        if relations.defined.get(relation) in skipped and entry.kind not in ("TABLE DATA", "TABLE ATTACH"):
            skipped.add(dump_id)
            skipped.update(one.dump_id for one in children[dump_id] if one.kind in ATTACHED_KINDS)
            del held[dump_id]


def _children(toc: Toc) -> dict[int, list[Entry]]:
    """Return the entries that depend directly on each dump id."""
    children: dict[int, list[Entry]] = defaultdict(list)
    servers = {entry.name: entry.dump_id for entry in toc.entries if entry.kind == "SERVER"}
    for entry in toc.entries:
        for parent in entry.depends_on:
            children[parent].append(entry)
        # pg_dump records no dependency for a user mapping, whose name ends with that of its server.
        if entry.kind == "USER MAPPING" and (server := servers.get(entry.name.partition(" SERVER ")[2])):
            children[server].append(entry)
    return children


def _is_skippable(entry: Entry) -> bool:
    return bool(SKIPPABLE_KIND.fullmatch(entry.kind)) and not entry.definition.startswith("CREATE UNIQUE")


def _label(entry: Entry) -> str:
    if entry.kind == "PUBLICATION TABLES IN SCHEMA":
        return f"schema {entry.schema} in publication {entry.name.removesuffix(f' {entry.schema}')}"
    if entry.kind in ("USER MAPPING", "CAST"):  # Their names start with their kind.
        return entry.kind.lower() + entry.name.removeprefix(entry.kind)
    return describe_entry(entry)


def possible_skips(toc: Toc, flags: RestoreFlags, mode: str) -> frozenset[int]:
    """Return the dump ids that a restore with these options may have skipped."""
    if not flags.skip_superuser_objects:
        return frozenset()
    scope = candidate_scope(toc, flags, mode)
    extensions = (entry.dump_id for entry in scope.entries if entry.kind == "EXTENSION")
    return plan_skips(scope, {*superuser_entries(scope), *extensions}).ids


def list_labels(labels: Collection[str]) -> str:
    """Join labels for a message. Beyond `MAX_LISTED`, they are only counted."""
    return join_first(labels, MAX_LISTED)


def skip_warnings(
    refused: Collection[str], dependents: Collection[str], kept: Collection[str] = ()
) -> list[str]:
    """Return the warnings that name the objects that a restore skipped."""
    return [
        f"Skipped {reason} ({len(labels):,}): {list_labels(labels)}."
        for reason, labels in (
            ("objects that need a PostgreSQL superuser or that the server lacks", refused),
            ("objects that depend on them", dependents),
            ("objects that the target already has and that belong to another role", kept),
        )
        if labels
    ]


def blocked_reason(skips: Skips) -> str:
    """Return the sentences that name the entries that prevent skipping."""
    return f"Tables and their rows are never skipped, and these need them: {list_labels(skips.blocked)}."


def blocked_script_message(error: ScriptFailed, refused: Collection[str], attempt: Attempt) -> str:
    """Return the message for a script's statement that failed for lack of an object after some skips."""
    advice = INSTALL_FIRST
    if error.head.upper().startswith("COPY "):  # pg_dump writes it even for an extension's empty table.
        advice += (
            " To do without this table and any rows of it, remove this COPY and its data from the file, or "
            f"use {attempt.continue_flags}."
        )
    return (
        f"{str(error).rstrip('.')}. Tables and their rows are never skipped, and this statement probably "
        f"needs what the role cannot create on this server: {list_labels(refused)}. {advice}"
    )
