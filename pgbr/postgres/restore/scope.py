"""The archive entries that a restore's options include, and the roles and locks that they need."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.select import SelectedEntries, select_entries
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore.flags import RestoreFlags

# The kinds of entries that each switch omits.
OMITTED_KINDS = {
    "no_comments": frozenset({"COMMENT"}),
    "no_security_labels": frozenset({"SECURITY LABEL"}),
    "no_policies": frozenset({"POLICY", "ROW SECURITY"}),
    "no_publications": frozenset({"PUBLICATION", "PUBLICATION TABLE", "PUBLICATION TABLES IN SCHEMA"}),
    "no_subscriptions": frozenset({"SUBSCRIPTION", "SUBSCRIPTION TABLE"}),
}
PRIVILEGES = frozenset({"ACL", "DEFAULT ACL"})
# From version 16 on, the row types of tables are locked too. pg_locks shows six locks instead of five for a
# table with a primary key and a TOAST table, and four instead of three for one without a key.
EXTRA_LOCKS_SINCE = 16
EXTRA_LOCKS_FACTOR = 1.25


@dataclass(frozen=True)
class RestoreScope:
    """The part of an archive that a restore will load.

    `toc` contains only the included entries, in order. `chosen` lists the dump ids to pass to pg_restore (see
    `format_use_list`), or is None if no list is needed. `unmatched` and `missing` are as in
    `SelectedEntries`.
    """

    toc: Toc
    chosen: tuple[int, ...] | None = None
    unmatched: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)


def restore_scope(
    toc: Toc, flags: RestoreFlags, mode: str, assumable: frozenset[str] | None = None
) -> RestoreScope:
    """Return the part of the archive that `flags` select, or raise `InvalidFlags` for a bad pattern.

    In the mode "existing", dependencies of the selected objects are assumed to exist and are not added.
    `assumable` is the set of roles to which the connected role may assign objects, or None for all.
    """
    unassignable = unassignable_public_schema(toc, flags, assumable)
    if not (flags.selects or flags.no_extension_comments or flags.omitted_kinds or unassignable):
        return RestoreScope(replace(toc, entries=tuple(_filter_by_switches(toc.entries, flags))))
    selection = _select(toc, flags, mode)
    omitted = unassignable.keys() | _omitted_ids(toc, flags.omitted_kinds)
    ids = tuple(dump_id for dump_id in selection.ids if dump_id not in omitted)
    entries = tuple(toc.by_id[dump_id] for dump_id in ids)
    included = replace(toc, entries=tuple(_filter_by_switches(entries, flags)))
    return RestoreScope(included, ids, selection.unmatched, selection.missing)


def _omitted_ids(toc: Toc, kinds: frozenset[str]) -> set[int]:
    """Return the entries of these kinds, with their comments and security labels."""
    ids = {entry.dump_id for entry in toc.entries if entry.kind in kinds}
    attached = (entry for entry in toc.entries if entry.kind in ("COMMENT", "SECURITY LABEL"))
    return ids | {entry.dump_id for entry in attached if not ids.isdisjoint(entry.depends_on)}


def unassignable_public_schema(
    toc: Toc, flags: RestoreFlags, assumable: frozenset[str] | None
) -> dict[int, str]:
    """Find the archive entry for schema public if the connected role cannot assign its owner.

    Return {dump id: owner}, or {} if there is no such entry. Every database already has the schema, so the
    entry only sets its owner. Before version 15 the owner is a superuser, which is easily overlooked when a
    database moves to another server.
    """
    if assumable is None or not flags.restores_owners:
        return {}
    return {
        entry.dump_id: entry.owner
        for entry in toc.entries
        if (entry.kind, entry.name) == ("SCHEMA", "public")
        and entry.owner not in assumable | {"pg_database_owner"}
    }


def conflicting_public_entry(toc: Toc, flags: RestoreFlags) -> Entry | None:
    """Return the entry that would fail because schema public already exists, if any.

    pg_dump writes CREATE SCHEMA public when `--schema` selects that schema. `clean` drops the schema first,
    except on a managed service, where it holds the provider's extensions and default privileges.
    Otherwise the entry only sets the owner, but pg_restore 14 turns it into CREATE SCHEMA if it omits owners.
    """
    public = next((entry for entry in toc.entries if (entry.kind, entry.name) == ("SCHEMA", "public")), None)
    if public and public.definition.startswith("CREATE"):
        return None if flags.clean and not flags.skip_superuser_objects else public
    return None if flags.restores_owners else public


def _select(toc: Toc, flags: RestoreFlags, mode: str) -> SelectedEntries:
    if not (flags.selects or flags.no_extension_comments):
        return SelectedEntries(tuple(entry.dump_id for entry in toc.entries), [], [])
    return select_entries(
        toc,
        schemas=flags.schemas,
        exclude_schemas=flags.exclude_schemas,
        tables=flags.tables,
        exclude_tables=flags.exclude_tables,
        no_extension_comments=flags.no_extension_comments,
        needed=mode != "existing",
    )


def required_roles(toc: Toc, flags: RestoreFlags) -> tuple[set[str], set[str]]:
    """Return the roles that restoring an archive requires, as two sets: owners and grantees."""
    if flags.skip_unavailable_grants:
        toc = replace(toc, entries=tuple(entry for entry in toc.entries if entry.kind not in PRIVILEGES))
    owners = toc.owners() if flags.restores_owners else set()
    return owners, toc.grantees()


def optional_roles(toc: Toc, flags: RestoreFlags) -> set[str]:
    """Return the grantees whose privileges are skipped if the server lacks them."""
    return toc.grantees() - required_roles(toc, flags)[1] if flags.skip_unavailable_grants else set()


def estimate_locks(toc: Toc, flags: RestoreFlags, target_major: int) -> int:
    """Estimate the locks held by a single-transaction restore. With `clean`, the drops double them."""
    factor = EXTRA_LOCKS_FACTOR if target_major >= EXTRA_LOCKS_SINCE else 1
    return round(toc.lockable * factor * (2 if flags.clean else 1))


def _filter_by_switches(entries: tuple[Entry, ...], flags: RestoreFlags) -> Iterator[Entry]:
    omitted = set().union(*(kinds for name, kinds in OMITTED_KINDS.items() if getattr(flags, name)))
    omitted |= set() if flags.restores_privileges else PRIVILEGES
    for entry in entries:
        if entry.kind not in omitted and _in_section(entry.section, flags):
            yield entry


def _in_section(section: str, flags: RestoreFlags) -> bool:
    if flags.data_only or flags.schema_only:
        return flags.data_only is (section == "data")
    return not flags.section or section in flags.section
