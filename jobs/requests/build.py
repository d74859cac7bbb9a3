"""Build the order for a restore, a migration or a recovery from what a user asked for."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from django.contrib.auth.models import User
from django.db.models import Q

from jobs.access.audit import object_type_of
from jobs.connections.conninfo import conninfo_for
from jobs.databases.lookup import find_database
from jobs.errors import InvalidValue, NotFound, as_invalid_value
from jobs.migrate.enqueue import MigrationOrder, endpoint_dbname
from jobs.models import ActivityEvent, BackupJob, Database, PitrServer, Upload
from jobs.pitr.older_servers import find_target
from jobs.pitr.recovery.enqueue import RecoveryOrder, default_target_name
from jobs.pitr.recovery.latest import Moment
from jobs.restore.enqueue import RestoreOrder
from jobs.target.names import name_problem
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.option_checks import mode_problems
from pgbr.postgres.restore.options import DEFAULT_PRESET, PRESETS

MAX_KEY_CHARS = 100_000
MAINTENANCE_DATABASES = ("postgres", "template1")


@dataclass(frozen=True)
class Choices:
    """The validated choices that all three operations share.

    `name` is None for the operation's default target. `mode` is "" if the pre-flight check is to choose it.
    """

    name: str | None
    mode: str
    flags: Mapping[str, Any]
    keys: Sequence[str] = field(repr=False)


def read_choices(
    name: str | None,
    mode: str | None,
    options: Mapping[str, Any],
    *,
    preset: str = DEFAULT_PRESET,
    keys: Sequence[str] = (),
) -> Choices:
    """Validate a target name, a mode and restore options, without contacting a server.

    A name without a mode means a new database. An empty name is refused, because it is usually an unset
    variable. `options` override the preset. Raises `InvalidValue` or `InvalidFlags`.
    """
    if name is not None and (problem := name_problem(name)):
        raise InvalidValue("target_name", problem)
    mode = mode or ("new" if name else "")
    if options.get("no_owner") is False:  # This asks for all owners, also with `role`.
        options = {"skip_unavailable_owners": False, **options}
    flags = RestoreFlags.from_dict({**PRESETS[preset], **options})
    if mode and (problems := mode_problems(flags, mode, plain=True)):
        raise InvalidFlags(problems)
    return Choices(name, mode, flags.to_dict(), keys)


def build_restore(source: BackupJob | Upload, into: Database, choices: Choices) -> RestoreOrder:
    name = choices.name or conninfo_for(into).dbname
    backup, upload = (source, None) if isinstance(source, BackupJob) else (None, source)
    return RestoreOrder(into, choices.mode, name, choices.flags, backup, upload, choices.keys)


def build_migration(
    source: Database | str,
    target: Database | str,
    choices: Choices,
    dump_options: Mapping[str, Any],
    *,
    staged: bool,
    by: User,
) -> MigrationOrder:
    name = choices.name or endpoint_dbname(target, by)
    mode = choices.mode
    if needs_new_database(source, target, choices, by=by):
        name = endpoint_dbname(source, by)
        mode = "new"
    return MigrationOrder(source, target, mode, name, dump_options, choices.flags, staged)


def needs_new_database(source: Database | str, target: Database | str, choices: Choices, *, by: User) -> bool:
    """Return whether a migration's target URL only serves to reach its server, so a new database is meant."""
    if choices.name or choices.mode not in ("", "new"):
        return False
    in_url = endpoint_dbname(target, by)
    return in_url in MAINTENANCE_DATABASES and in_url != endpoint_dbname(source, by)


def build_recovery(
    server: PitrServer,
    into: Database,
    choices: Choices,
    *,
    named: str,
    source_database: str | None,
    moment: Moment | None,
    before: str | None,
    by: User,
    notify: Callable[[str], None],
) -> RecoveryOrder:
    """Return the order to recover to `moment`, or to just before the recovery point with the ID `before`.

    `named` is the name by which the user found the server. `notify` is called if the target is in one of the
    server's earlier histories. Raises `ServiceError`.
    """
    if source_database == "":  # It is usually an unset variable.
        raise InvalidValue("source_database", "The name of the source database must not be empty.")
    at, warnings = (moment.at, moment.warnings) if moment else (None, ())
    with as_invalid_value("before", NotFound):
        server, point = find_target(server, at, before, notify)
    flags = dict(choices.flags)
    in_options = flags.pop("source_database", "")
    source = source_database or in_options
    if not source and point is None:
        source = default_source_database(named, server, by)
    name = choices.name or default_target_name(server, into, source, point)
    return RecoveryOrder(server, source, at, point, into, choices.mode, name, flags, choices.keys, warnings)


def default_source_database(name: str, server: PitrServer, user: User) -> str:
    """Return the name on the server of the database to recover, if the user gave only `name`.

    This is the registered database `name`. If only a server has that name, it is the database through which
    pgbr has always connected to the server. Raise `InvalidValue` if pgbr would have to guess.
    """
    database: Database | None
    try:
        database = find_database(user, name)
    except NotFound:
        database = None if _has_changed_connection(server) else server.database
    if database is None or not database.sealed_url:
        raise InvalidValue(
            "source_database",
            f"pgbr does not know which of the server's databases {name!r} is. Give its name in PostgreSQL "
            "with `--source-database`.",
        )
    return conninfo_for(database).dbname


def _has_changed_connection(server: PitrServer) -> bool:
    """Return whether a server has connected through several databases. It may be named after the first."""
    events = ActivityEvent.objects.filter(
        Q(object_id=str(server.pk)) | Q(object_name=server.name),
        object_type=object_type_of(server),
        action__in=["enable", "change"],
        detail__has_key="database",
    )
    return len({detail["database"] for detail in events.values_list("detail", flat=True)}) > 1
