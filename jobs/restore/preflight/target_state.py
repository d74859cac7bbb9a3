"""Pre-flight checks of whether the target suits the restore mode, and what happens to its data."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.pgtools.introspect.target import TargetFacts
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.restore.preflight.finding import Finding, Level
from jobs.util.text import format_bytes, pluralize, quote_identifier

TEMPLATES = ("template0", "template1")
MAINTENANCE_DATABASE = "postgres"


def check_server(facts: TargetFacts, mode: str, *, protected: bool, own: bool) -> Iterator[Finding]:
    """Yield blockers for a target that is protected, a template, read-only or the metadata database."""
    if own:
        yield Finding(
            "stop",
            f'The database "{facts.name}" is the one that pgbr itself runs on',
            "Its users and jobs are in it, this restore among them.",
            "Restore into another one. To bring back pgbr itself, stop it and run pg_restore by hand.",
        )
    if protected:
        yield Finding(
            "stop",
            f'The database "{facts.name}" is protected',
            "Whoever registered it wants no restore and no migration to touch it.",
            "Restore into another database, or take the protection off on the database's page.",
        )
    if facts.name in TEMPLATES:
        yield Finding(
            "stop",
            f'New databases are copied from "{facts.name}", so nothing is restored there',
            "Whatever is in it would be in each of them.",
            "Restore into a database of another name.",
        )
    if facts.in_recovery:
        yield Finding(
            "stop",
            "The server is a standby: nothing can be written there",
            "It replays what its primary does.",
            "Register the primary's address, and restore there.",
        )
    elif facts.read_only or (facts.database_read_only and mode in ("empty", "existing")):
        yield Finding(
            "stop",
            "Sessions of this login are read-only",
            "default_transaction_read_only is on for the server, the role or the database.",
            f"Find out who set it, and why. Where it is the database's own setting: ALTER DATABASE "
            f"{quote_identifier(facts.name)} RESET default_transaction_read_only;",
        )


def check_database(
    facts: TargetFacts, flags: RestoreFlags, mode: str, *, plain: bool, full: bool, in_place: bool = False
) -> Iterator[Finding]:
    """Check the target database against the restore mode.

    - `plain`: the source is an SQL script, which decides for itself what it drops.
    - `full`: all of a full source is restored. Only then may a remedy recommend the mode "replace".
    - `in_place`: this is an in-place table restore, which describes its own effects.
    """
    if mode != "new" and not facts.exists:
        yield Finding(
            "stop",
            f'There is no database "{facts.name}" on the server',
            "PostgreSQL tells upper from lower case in names.",
            "Correct the name, or restore as “new” to have it created.",
        )
        return
    if facts.exists and not facts.contents_known:
        yield _cannot_connect_finding(facts)
        return
    if mode == "new":
        yield from _check_new(facts, full=full)
    elif mode == "empty":
        yield from _check_empty(facts, flags, full=full)
    elif mode == "replace":
        yield from _check_replace(facts, flags)
    elif not in_place:
        yield from _check_existing(facts, flags, plain=plain, full=full)
    yield from _check_role(facts, flags)


def _cannot_connect_finding(facts: TargetFacts) -> Finding:
    """Return the blocker for a database that refuses the connection.

    Without a connection, neither its contents nor its protection can be checked.
    """
    return Finding(
        "stop",
        f'The login "{facts.user}" cannot enter the database "{facts.name}", so it was not looked at',
        "It may not connect to it, or the database takes no connections now.",
        f"Let its owner run: GRANT CONNECT ON DATABASE {quote_identifier(facts.name)} TO "
        f"{quote_identifier(facts.user)}; or try "
        "again once connections are free.",
    )


def _check_new(facts: TargetFacts, *, full: bool) -> Iterator[Finding]:
    if facts.exists:
        yield Finding(
            "stop",
            f'There is a database "{facts.name}" already: {_describe_contents(facts)}',
            remedy="Choose another name, or restore as “replace”, which keeps the present one."
            if full
            else "Choose another name.",
        )
        return
    yield from _check_createdb(facts)
    yield Finding("ok", f'The database "{facts.name}" will be created', "It is dropped again on a failure.")


def _check_empty(facts: TargetFacts, flags: RestoreFlags, *, full: bool) -> Iterator[Finding]:
    if not facts.empty:
        yield Finding(
            "stop",
            f'The database "{facts.name}" is not empty: {_describe_contents(facts)}',
            "What is there would be in the way of what the dump creates.",
            "Restore as “replace”, which keeps the present one under another name."
            if full
            else "Restore into a new database (--as NAME, without --mode).",
        )
        return
    if facts.name == "postgres":
        yield Finding(
            "warn",
            'The database "postgres" is where tools meet, not where applications keep their data',
            "Is it the one you mean? It is what a URL names when nothing else is at hand.",
            "Choose another name, and restore as “new”.",
        )
    if flags.in_one_transaction("empty"):
        yield from _check_create_privilege(facts, flags, "stop")
        yield Finding("ok", f'The database "{facts.name}" is empty', "A failure leaves it so.")
        return
    yield from _check_swap(facts)
    yield Finding(
        "ok",
        f'The database "{facts.name}" is empty: one restored beside it takes its place',
        "So that a failure leaves it empty, which without a single transaction it would not be.",
    )


def _check_swap(facts: TargetFacts) -> Iterator[Finding]:
    if facts.name == MAINTENANCE_DATABASE:
        yield Finding(
            "stop",
            f'The database "{facts.name}" cannot give its name to another one',
            "pgbr's other jobs on this server hold their locks in it, and other tools expect it.",
            "Restore into a database of another name, or into this one as “existing”.",
        )
    yield from _check_createdb(facts)
    if not facts.owns:
        yield Finding(
            "stop",
            f'The login "{facts.user}" does not own the database "{facts.name}", so it may not rename it',
            f'Its owner is "{facts.owner}".',
            "Connect as its owner, or let a superuser run: ALTER DATABASE "
            f"{quote_identifier(facts.name)} OWNER TO "
            f"{quote_identifier(facts.user)};",
        )
    if facts.prepared:
        yield Finding(
            "stop",
            f"{pluralize(facts.prepared, 'prepared transaction')} in “{facts.name}”: it cannot be renamed",
            "They stay until somebody ends them, whatever happens to their sessions.",
            "Look at pg_prepared_xacts; COMMIT PREPARED or ROLLBACK PREPARED each of them, then check again.",
        )
    yield from _check_sessions(facts)
    yield from _check_swap_effects(facts)


def _check_swap_effects(facts: TargetFacts) -> Iterator[Finding]:
    """Warn about subscriptions, replication slots and a tablespace that the swap does not carry over.

    The worker copies warnings into the job's result, so they must also read correctly after the swap.
    """
    if facts.subscriptions:
        yield Finding(
            "warn",
            f'Replication into "{facts.name}" stops at the swap, because the previous database keeps '
            f"{pluralize(len(facts.subscriptions), 'enabled subscription')}: "
            f"{', '.join(sorted(facts.subscriptions))}",
            "The previous database goes on receiving the changes, and it cannot be dropped while it has a "
            "subscription. Subscriptions restored from a dump are disabled.",
            "After the swap, run DROP SUBSCRIPTION in the previous database and subscribe again in the "
            "restored one.",
        )
    if facts.replication_slots:
        yield Finding(
            "warn",
            f'Replication from "{facts.name}" stops at the swap, because the previous database keeps '
            f"{pluralize(len(facts.replication_slots), 'replication slot')}: "
            f"{', '.join(sorted(facts.replication_slots))}",
            "Consumers cannot use these slots in the restored database, and an unused slot retains WAL.",
            "After the swap, drop each slot with pg_drop_replication_slot(), create it again in the restored "
            "database, and resynchronize its consumer.",
        )
    if not facts.may_use_tablespace:
        yield Finding(
            "warn",
            f'The restored database is stored in the default tablespace instead of "{facts.tablespace}"',
            f'The role "{facts.user}" may not create objects in that tablespace.',
            "To keep the tablespace, have a superuser run this before the restore: "
            f"GRANT CREATE ON TABLESPACE {quote_identifier(facts.tablespace)} TO "
            f"{quote_identifier(facts.user)};",
        )


def _check_replace(facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    yield from _check_swap(facts)
    kept = f"for {pluralize(flags.keep_days, 'day')}" if flags.keep_days else "until you drop it"
    yield Finding(
        "ok",
        f'The database "{facts.name}" holds {_describe_contents(facts)}: '
        f"it is kept as {facts.name}_before_… {kept}",
        "The dump is restored beside it first, and names are swapped when all is done; until then it stays "
        "in use. The server needs room for both. Undo swaps them back.",
    )


def _check_existing(facts: TargetFacts, flags: RestoreFlags, *, plain: bool, full: bool) -> Iterator[Finding]:
    if not (plain or flags.restores_definitions or facts.tables):
        yield Finding(
            "stop",
            f'The database "{facts.name}" has no tables to load into',
            remedy="Restore the definitions too.",
        )
        return
    yield from _check_create_privilege(facts, flags, "warn")
    if facts.empty:
        yield Finding("ok", f'The database "{facts.name}" is empty')
        return
    effect = "the script decides what becomes of it" if plain else _describe_effect(flags)
    yield Finding(
        "warn",
        f'The database "{facts.name}" holds {_describe_contents(facts)}, and {effect}',
        "A failure leaves it as it was."
        if flags.in_one_transaction("existing")
        else "Without a single transaction a failure leaves it half done.",
        f"To be able to go back, {'restore as “replace”, or ' if full else ''}back it up first.",
    )


def _describe_effect(flags: RestoreFlags) -> str:
    if flags.clean and flags.restores_definitions:
        return "each object that the dump defines too is dropped with its rows; nothing of that is kept"
    if not flags.restores_definitions:
        return "rows are added to those in its tables"
    return "new objects are added; one of the same name makes it fail"


def _check_createdb(facts: TargetFacts) -> Iterator[Finding]:
    if not facts.may_create_database:
        yield Finding(
            "stop",
            f'The login "{facts.user}" may not create databases',
            remedy=f"Let a superuser run: ALTER ROLE {quote_identifier(facts.user)} CREATEDB; "
            "or have an empty "
            "database made for you, and restore as “empty” in a single transaction.",
        )


def _check_create_privilege(facts: TargetFacts, flags: RestoreFlags, level: Level) -> Iterator[Finding]:
    if facts.may_create or flags.role or not flags.restores_definitions:
        return
    yield Finding(
        level,
        f'The login "{facts.user}" may not create schemas and tables in "{facts.name}"',
        remedy=f'Let the owner "{facts.owner}" or a superuser run, in that database: '
        f"GRANT CREATE ON DATABASE {quote_identifier(facts.name)} TO {quote_identifier(facts.user)}; "
        f"GRANT CREATE ON SCHEMA public TO {quote_identifier(facts.user)};",
    )


def _check_sessions(facts: TargetFacts) -> Iterator[Finding]:
    if not facts.sessions:
        return
    connected = f"{pluralize(facts.sessions, 'session')} in “{facts.name}”"
    if facts.may_end_sessions:
        yield Finding(
            "ok", f"{connected}: ended when the names are swapped", "They may connect again at once."
        )
        return
    yield Finding(
        "warn",
        f'{connected}, and the login "{facts.user}" may not end all of them',
        "Names cannot be swapped while they are connected: the restore would fail at its end and leave "
        "everything as it was.",
        "Stop what is connected before that, or let a superuser run: GRANT pg_signal_backend TO "
        f"{quote_identifier(facts.user)}; (superusers' own sessions only a superuser ends).",
    )


def _check_role(facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    if flags.role and flags.role not in facts.assumable:
        exists = flags.role in facts.roles
        yield Finding(
            "stop",
            f'The login "{facts.user}" may not become the role "{flags.role}"'
            if exists
            else f'The server has no role "{flags.role}"',
            remedy=f"Let a superuser run: GRANT {quote_identifier(flags.role)} "
            f"TO {quote_identifier(facts.user)};"
            if exists
            else "Correct the name in “role”, or leave it empty.",
        )
    if flags.disable_triggers and not facts.superuser:
        yield Finding(
            "stop",
            f'disable_triggers takes a superuser, and the login "{facts.user}" is none',
            remedy="Leave it out, or connect as a superuser.",
        )


def _describe_contents(facts: TargetFacts) -> str:
    """Describe the target, as in "214 tables, 3.2 GB". Without tables, count its other objects."""
    size = [format_bytes(facts.size_bytes)] if facts.size_bytes is not None else []
    if not facts.objects:
        return ", ".join(["nothing of its users'", *size] if facts.empty else size or ["an unknown content"])
    if facts.tables:
        return ", ".join([pluralize(facts.tables, "table"), *size])
    return ", ".join([f"no tables but {pluralize(facts.objects, 'other object')}", *size])
