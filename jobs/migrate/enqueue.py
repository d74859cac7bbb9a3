"""Enqueue migrations."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_all_databases, require_role
from jobs.access.secrets import decrypt, encrypt
from jobs.connections.conninfo import conninfo_for, parse_connection
from jobs.databases.admission_rules import dump_needs, target_need
from jobs.errors import ServiceError
from jobs.kinds import MIGRATION
from jobs.migrate.dump_options import migration_dump_flags
from jobs.migrate.processor import option_problems
from jobs.models import Database, MigrationJob
from jobs.models.base import Queue
from jobs.queue.admission import need_columns
from jobs.queue.enqueue import enqueue
from jobs.restore.enqueue import refuse_protected, require_visible, validate_target
from jobs.restore.token_limits import require_allowed_target
from jobs.runtime.acceptance import accepted_risks
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.options import NEEDS_NEW_WORKER
from pgbr.postgres.restore.flags import RestoreFlags


@dataclass(frozen=True)
class MigrationOrder:
    """A request to migrate `source` into the database `target_name` on the server of `target`.

    `source` and `target` are each a registered database or a URL. A `staged` migration goes
    through this host's disk. The flags are those of `DumpFlags` and `RestoreFlags`, except for the dump's
    format and compression, which pgbr chooses.
    """

    source: Database | str
    target: Database | str
    mode: str
    target_name: str
    dump_flags: Mapping[str, Any] = field(default_factory=dict)
    restore_flags: Mapping[str, Any] = field(default_factory=dict)
    staged: bool = False
    accept: Sequence[str] = ()


@transaction.atomic
def enqueue_migration(order: MigrationOrder, *, by: User, owner: User | None = None) -> UUID:
    """Enqueue a migration, create its history row and return the job's id.

    The job belongs to `owner` if given. Otherwise it belongs to the owner of the registered databases, or to
    `by` if either side is a URL. URLs are stored encrypted in the history row.

    Raises `InvalidFlags` with every problem, `InvalidConninfo`, `NotFound` or `ServiceError`.
    """
    require_role(by, Role.OPERATOR)
    registered = [side for side in (order.source, order.target) if isinstance(side, Database)]
    # A URL belongs to the user who supplies it, and so does a job that uses one.
    owner = owner or (registered[0].user if len(registered) == 2 else by)
    if any(database.user_id != owner.pk for database in registered):
        raise ServiceError("Source and target belong to different users. Add both databases as one user.")
    source, target = resolve_endpoints(order, by, owner)
    validate_target(order.mode, order.target_name)
    flags = _validate_flags(order)
    require_allowed_target(by, target, order.target_name, order.mode)
    refuse_protected(target, order.target_name)
    payload = {"mode": order.mode, "target_name": order.target_name, "flags": flags}
    # Writes to the source are a risk in every mode.
    payload["flags"] = flags | {"restore": flags["restore"] | {NEEDS_NEW_WORKER: True}}
    payload |= _endpoint_payload("source", order.source, source)
    payload |= _endpoint_payload("target", order.target, target)
    accepted = accepted_risks(order.accept)
    payload |= accepted
    needs = dump_needs(order.source) if isinstance(order.source, Database) else []
    needs.append(target_need(owner.pk, target, order.target_name))
    job_id = enqueue(Queue.MIGRATION, owner.pk, payload, kind=MIGRATION, **need_columns(needs))
    MigrationJob.objects.create(
        id=job_id,
        kind=MIGRATION,
        user=owner,
        mode=order.mode,
        target_name=order.target_name,
        flags=flags,
        **_endpoint_columns("source", order.source, payload),
        **_endpoint_columns("target", order.target, payload),
    )
    subject = order.target if isinstance(order.target, Database) else MigrationJob(id=job_id)
    record_action(
        by, "migrate", subject, job=str(job_id), mode=order.mode, target=order.target_name, **accepted
    )
    return job_id


def rerun_migration(row: MigrationJob, *, by: User) -> UUID:
    """Enqueue a repeat of an earlier migration and return the new job's id.

    Raises `ServiceError` if one of its databases was removed.
    """
    source, target = _saved_endpoint(row, "source"), _saved_endpoint(row, "target")
    dump, restore = row.flags.get("dump", {}), row.flags.get("restore", {})
    staged = row.flags.get("staged") is True
    order = MigrationOrder(source, target, row.rerun_mode, row.target_name, dump, restore, staged)
    return enqueue_migration(order, by=by, owner=row.user)


def resolve_endpoints(
    order: MigrationOrder, by: User, owner: User | None = None
) -> tuple[Conninfo, Conninfo]:
    """Return the connection settings of a migration's source and target databases.

    Raises `NotFound`, `InvalidConninfo` or `CannotDecrypt`.
    """
    return _resolve_endpoint(order.source, by, owner or by), _resolve_endpoint(order.target, by, owner or by)


def endpoint_dbname(endpoint: Database | str, by: User) -> str:
    """Return the name on its server of a migration's source or target database."""
    return _resolve_endpoint(endpoint, by, by).dbname


def saved_target(row: MigrationJob) -> Conninfo:
    """Return the current connection settings for the database that a migration wrote to."""
    end = _saved_endpoint(row, "target")
    found = conninfo_for(end) if isinstance(end, Database) else parse_connection(end, owner=row.user)
    return found.replace_database(row.target_name)


def _resolve_endpoint(endpoint: Database | str, by: User, owner: User) -> Conninfo:
    """Return the connection settings for a migration's source or target, a database or a URL.

    A URL may refer to the worker's files and sockets only if the job's owner is a superuser.
    """
    if isinstance(endpoint, Database):
        require_visible(endpoint, by)
        return conninfo_for(endpoint)
    require_all_databases(by, "migrate from or to a URL")
    return parse_connection(endpoint, owner=owner)


def _validate_flags(order: MigrationOrder) -> dict[str, Any]:
    dump = migration_dump_flags(order.dump_flags, staged=order.staged).to_dict()
    dump.pop("format", None)
    restore = RestoreFlags.from_dict(order.restore_flags)
    if problems := option_problems(restore, order.mode, staged=order.staged):
        raise InvalidFlags(problems)
    found = {"dump": dump, "restore": restore.for_new_job(order.mode).to_dict()}
    return {**found, "staged": True} if order.staged else {**found}


def _endpoint_payload(side: str, endpoint: Database | str, conninfo: Conninfo) -> dict[str, Any]:
    if isinstance(endpoint, Database):
        return {f"{side}_database_id": str(endpoint.id), f"{side}_database_name": endpoint.name}
    return {f"{side}_database_name": f"{conninfo.dbname} at {conninfo.host_label}"[:100]}


def _endpoint_columns(side: str, endpoint: Database | str, payload: Mapping[str, Any]) -> dict[str, Any]:
    named = {f"{side}_database_name": payload[f"{side}_database_name"][:100]}
    if isinstance(endpoint, Database):
        return named | {f"{side}_database": endpoint}
    return named | {f"{side}_sealed_url": encrypt(endpoint.strip())}


def _saved_endpoint(row: MigrationJob, side: str) -> Database | str:
    encrypted_url: str = getattr(row, f"{side}_sealed_url")
    if encrypted_url:
        return decrypt(encrypted_url, f"The URL of the {side}")
    database: Database | None = getattr(row, f"{side}_database")
    if database is None:
        name = getattr(row, f"{side}_database_name")
        raise ServiceError(f"The {side} database {name!r} was removed from pgbr. Start a new migration.")
    return database
