"""Pre-flight checks of whether the target suits the restore mode, and what happens to its data."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.restore.preflight.live_state import replication_risks
from jobs.runtime.finding import Finding, Forecast, LevelName, Unchecked
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.versions import NEWEST_MAJOR, untested_version
from pgbr.util.text import format_bytes, pluralize, quote_identifier

TEMPLATES = ("template0", "template1")
USE_EMPTY_DATABASE = (
    "Have an empty database created, and restore into it with `--mode empty --single-transaction`."
)


def check_server(facts: TargetFacts, mode: str, *, protected: bool, own: bool) -> Iterator[Finding]:
    """Yield blockers for a target that is protected, a template, read-only or the metadata database.

    A server that is newer than any supported one gets a warning.
    """
    if facts.major > NEWEST_MAJOR:
        yield Unchecked(
            "warn", untested_version(facts.major), remedy="Check the result, or upgrade pgbr first."
        )
    if own:
        yield Finding(
            "stop",
            f'The database "{facts.name}" is pgbr\'s metadata database',
            "It contains pgbr's users and jobs, including this restore.",
            "Restore into another database. To restore the metadata database, stop pgbr and run pg_restore "
            "manually.",
        )
    if protected:
        yield Finding(
            "stop",
            f'The database "{facts.name}" is protected',
            "Restores and migrations cannot write to a protected database.",
            "Restore into another database, or disable the protection on the database's page.",
        )
    if facts.name in TEMPLATES:
        yield Finding(
            "stop",
            f'The database "{facts.name}" is a template and cannot be a restore target',
            "Its contents would be copied into every new database.",
            "Restore into another database.",
        )
    if facts.in_recovery:
        yield Finding(
            "stop",
            "The server is a read-only standby",
            "A standby only replays changes from its primary.",
            "Add the primary as a database, and make that the target.",
        )
    elif facts.read_only or (facts.database_read_only and mode in ("empty", "existing")):
        yield Finding(
            "stop",
            "The connection is read-only",
            "default_transaction_read_only is on for the server, the role or the database.",
            "Find out why it is set. If it is set on the database, reset it with: ALTER DATABASE "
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
            f'The database "{facts.name}" does not exist on the server',
            "Database names are case-sensitive.",
            "Correct the name, or use `--mode new` to create the database.",
        )
        return
    if facts.exists and not facts.contents_known:
        yield _cannot_connect_finding(facts)
        return
    if mode == "new":
        yield from _check_new(facts, full=full)
    elif mode == "empty":
        yield from _check_empty(facts, flags, plain=plain, full=full)
    elif mode == "replace":
        yield from _check_replace(facts, flags, plain=plain)
    elif not in_place:
        yield from _check_existing(facts, flags, plain=plain, full=full)
    yield from _check_role(facts, flags)


def _cannot_connect_finding(facts: TargetFacts) -> Finding:
    """Return the blocker for a database that refuses the connection.

    Without a connection, neither its contents nor its protection can be checked.
    """
    return Finding(
        "stop",
        f'The role "{facts.user}" cannot connect to the database "{facts.name}", so it was not checked',
        "The role lacks the CONNECT privilege, or the database is not accepting connections.",
        "Try again when a connection is available, or have its owner run: GRANT CONNECT ON DATABASE "
        f"{quote_identifier(facts.name)} TO {quote_identifier(facts.user)};",
    )


def _check_new(facts: TargetFacts, *, full: bool) -> Iterator[Finding]:
    if facts.exists:
        remedy = "Choose another name."
        if facts.empty:
            remedy = "To restore into it, use `--mode empty`. Otherwise choose another name."
        elif full and _may_swap(facts):
            remedy = "Choose another name, or use `--mode replace`, which keeps the previous database."
        title = f'The database "{facts.name}" already exists and contains {_describe_contents(facts)}'
        yield Finding("stop", title, remedy=remedy)
        return
    yield from _check_createdb(facts)
    yield Finding("ok", f'The database "{facts.name}" will be created', "It is dropped if the restore fails.")


def _may_create_database(facts: TargetFacts) -> bool:
    return facts.may_create_database and not facts.confined


def _may_swap(facts: TargetFacts) -> bool:
    return _may_create_database(facts) and facts.owns


def _without_swap(facts: TargetFacts, flags: RestoreFlags, *, plain: bool) -> str:
    """Return the advice for a target that holds data and cannot be swapped."""
    if facts.empty:
        return "Use `--mode empty --single-transaction`."
    if plain:
        return "Empty the database or have another one created, and use `--mode empty --single-transaction`."
    preset = " --preset managed" if facts.foreign_objects and not flags.skip_superuser_objects else ""
    return f"To drop and recreate the restored objects without Undo, use `--mode existing --clean{preset}`."


def _check_empty(facts: TargetFacts, flags: RestoreFlags, *, plain: bool, full: bool) -> Iterator[Finding]:
    if not facts.empty:
        remedy = _without_swap(facts, flags, plain=plain)
        if full and _may_swap(facts):
            remedy = "Use `--mode replace`, which keeps the previous database under another name."
        elif _may_create_database(facts):
            remedy = "Restore into a new database (`--mode new --as NAME`)."
        yield Finding(
            "stop",
            f'The database "{facts.name}" is not empty: {_describe_contents(facts)}',
            "Existing objects could conflict with those in the dump.",
            remedy,
        )
        return
    if facts.name == "postgres" and _may_create_database(facts):
        yield Forecast(
            "warn",
            'The database "postgres" is meant for maintenance, not for application data',
            "Connection URLs often name it by default, so check that it is the intended target.",
            "Restore into a new database (`--mode new --as NAME`).",
        )
    if flags.in_one_transaction("empty"):
        yield from _check_create_privilege(facts, flags, "stop")
        yield Finding("ok", f'The database "{facts.name}" is empty', "It stays empty if the restore fails.")
        return
    if facts.foreign_objects or facts.schemas:
        objects = "objects of other roles" if facts.foreign_objects else "schemas"
        yield Finding(
            "stop",
            f'The database "{facts.name}" has {objects}, which a swap would discard',
            "Without a single transaction, an empty database is swapped with a temporary one and dropped.",
            "Use `--single-transaction`.",
        )
        return
    yield from _check_swap(facts, "Use `--single-transaction`.")
    yield Finding(
        "ok",
        f'The database "{facts.name}" is empty and will be swapped with a temporary database',
        "Without a single transaction, this is how the target stays empty if the restore fails.",
    )


def _check_swap(facts: TargetFacts, instead: str) -> Iterator[Finding]:
    """Check that the target can be swapped. `instead` is the advice for a role that cannot do that."""
    yield from _check_createdb(facts, instead)
    if facts.confined and facts.may_create_database:
        yield Finding(
            "stop",
            f'The role "{facts.user}" can connect only to "{facts.name}", so it cannot rename that database',
            "A database can be renamed only from a session in another one.",
            f"{instead} Alternatively, let the role connect to any other database on the server.",
        )
    if not facts.owns:
        yield Finding(
            "stop",
            f'The role "{facts.user}" does not own the database "{facts.name}" and cannot rename it',
            f'Its owner is "{facts.owner}".',
            f"Connect as its owner, or have a superuser run: ALTER DATABASE {quote_identifier(facts.name)} "
            f"OWNER TO {quote_identifier(facts.user)};",
        )
    if facts.prepared:
        yield Finding(
            "stop",
            f'The database "{facts.name}" has {pluralize(facts.prepared, "prepared transaction")} and '
            "cannot be renamed",
            "A prepared transaction stays open even after its session ends.",
            "Run COMMIT PREPARED or ROLLBACK PREPARED for each transaction in pg_prepared_xacts, then run "
            "the checks again.",
        )
    yield from _check_sessions(facts)
    yield from _check_swap_effects(facts)


def _check_swap_effects(facts: TargetFacts) -> Iterator[Finding]:
    """Report the replication and the tablespace that the swap does not carry over."""
    yield from map(Finding.of_risk, replication_risks(facts, via_swap=True))
    if not facts.may_use_tablespace:
        yield Finding(
            "warn",
            f'The restored database is stored in the default tablespace instead of "{facts.tablespace}"',
            f'The role "{facts.user}" cannot create objects in that tablespace.',
            "To keep the tablespace, have a PostgreSQL superuser run this before the restore: "
            f"GRANT CREATE ON TABLESPACE {quote_identifier(facts.tablespace)} TO "
            f"{quote_identifier(facts.user)};",
        )


def _check_replace(facts: TargetFacts, flags: RestoreFlags, *, plain: bool) -> Iterator[Finding]:
    yield from _check_swap(facts, _without_swap(facts, flags, plain=plain))
    kept = f"for {pluralize(flags.keep_days, 'day')}" if flags.keep_days else "until you drop it"
    yield Finding(
        "ok",
        f'The database "{facts.name}" contains {_describe_contents(facts)}. It will be kept for Undo '
        f"{kept}, as {facts.name}_before_…",
        "The dump is restored into a temporary database, and the two are swapped at the end. The target "
        "stays available until then. The server needs disk space for both. Undo swaps them back.",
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
    effect = "the script may change or drop its objects" if plain else _describe_effect(flags)
    yield Finding(
        "warn",
        f'The database "{facts.name}" contains {_describe_contents(facts)}, and {effect}',
        "It is unchanged if the restore fails."
        if flags.in_one_transaction("existing")
        else "Without a single transaction, a failure leaves it partially restored.",
        "Undo is not available. Back up the database first"
        f"{', or use `--mode replace`' if full and _may_swap(facts) else ''}.",
    )


def _describe_effect(flags: RestoreFlags) -> str:
    if flags.clean and flags.restores_definitions:
        return "each object that is also in the dump will be permanently dropped with its rows"
    if not flags.restores_definitions:
        return "rows will be added to its tables"
    return "new objects will be added. The restore fails if one of them already exists"


def _check_createdb(facts: TargetFacts, remedy: str = USE_EMPTY_DATABASE) -> Iterator[Finding]:
    if not facts.may_create_database:
        yield Finding(
            "stop",
            f'The role "{facts.user}" cannot create databases',
            remedy=f"{remedy} Alternatively, have a PostgreSQL superuser run: ALTER ROLE "
            f"{quote_identifier(facts.user)} CREATEDB;",
        )


def _check_create_privilege(facts: TargetFacts, flags: RestoreFlags, level: LevelName) -> Iterator[Finding]:
    if facts.may_create or flags.role or not flags.restores_definitions:
        return
    yield Finding(
        level,
        f'The role "{facts.user}" cannot create schemas and tables in "{facts.name}"',
        remedy=f'Have the owner "{facts.owner}" or a PostgreSQL superuser run this in that database: GRANT '
        f"CREATE ON DATABASE {quote_identifier(facts.name)} TO {quote_identifier(facts.user)}; GRANT CREATE "
        f"ON SCHEMA public TO {quote_identifier(facts.user)};",
    )


def _check_sessions(facts: TargetFacts) -> Iterator[Finding]:
    if not facts.sessions:
        return
    connected = f'{pluralize(facts.sessions, "session")} in "{facts.name}"'
    if facts.may_end_sessions:
        yield Finding(
            "ok", f"{connected} will be terminated at the swap", "Clients can reconnect immediately."
        )
        return
    yield Forecast(
        "warn",
        f'The swap must terminate {connected}, but the role "{facts.user}" cannot terminate all of them',
        "If they are still connected at the swap, the restore fails and changes nothing.",
        "Only a PostgreSQL superuser can terminate a superuser's session. Disconnect the clients first, or "
        f"have a superuser run: GRANT pg_signal_backend TO {quote_identifier(facts.user)};",
    )


def _check_role(facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    if flags.role and flags.role not in facts.assumable:
        exists = flags.role in facts.roles
        yield Finding(
            "stop",
            f'The role "{facts.user}" cannot switch to the role "{flags.role}"'
            if exists
            else f'The server has no role "{flags.role}"',
            remedy=f"Have a PostgreSQL superuser run: GRANT {quote_identifier(flags.role)} TO "
            f"{quote_identifier(facts.user)};"
            if exists
            else "Correct or omit `--role`.",
        )
    if flags.disable_triggers and not facts.superuser:
        yield Finding(
            "stop",
            f'`--disable-triggers` requires a PostgreSQL superuser, and the role "{facts.user}" is not one',
            remedy="Omit this option, or connect as a superuser.",
        )


def _describe_contents(facts: TargetFacts) -> str:
    """Describe the target, as in "214 tables, 3.2 GB". Without tables, count its other objects."""
    size = [format_bytes(facts.size_bytes)] if facts.size_bytes is not None else []
    if not facts.objects:
        return ", ".join(["no user objects", *size] if facts.empty else size or ["unknown objects"])
    if facts.tables:
        return ", ".join([pluralize(facts.tables, "table"), *size])
    return ", ".join([f"no tables but {pluralize(facts.objects, 'other object')}", *size])
