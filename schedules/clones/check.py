"""Check a request to repair from clones, before anything is stored."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from django.contrib.auth.models import User

from jobs.access.roles import Role, require_all_databases, require_role
from jobs.backup.enqueue import primary_storage
from jobs.catalog.storages import optional_default_storage, stored_keys_for
from jobs.connections.conninfo import conninfo_for, parse_connection
from jobs.connections.metadata_database import reject_own_database, run_directly
from jobs.databases.editing import CONNECTION, SECRETS, TUNNEL, read_secret
from jobs.databases.registration import interactive_session
from jobs.errors import InvalidValue, as_invalid_value
from jobs.models import Database, Storage
from jobs.repair.checks.rules import require_consistent
from jobs.requests.repair import read_repair_choices
from jobs.restore.enqueue import refuse_protected, require_visible
from jobs.runtime.request_limits import inspection_limit, work_directory
from jobs.target.same_database import is_same_database
from pgbr.crypto import age
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.tls import validate_pem
from pgbr.postgres.client.connection.url import add_options, parse_url
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.patterns import NameIndex, NamePattern, name_pattern
from pgbr.postgres.introspect.live_tables import list_tables
from pgbr.postgres.introspect.server import inspect_server
from pgbr.util.text import format_names
from schedules.encryption import recipients_of

BILLING = "A clone is billed until you delete it at your provider, and it may run scheduled jobs."
LIVE_DATABASE = "This URL leads to the live database. Enter that of the clone, which has its own address."
SAME_CLONE = "Both URLs lead to the same clone. Enter a later clone, or omit it to use the live database."


@dataclass(frozen=True)
class CloneOrder:
    """A checked request. `connections` has the settings of the earlier clone, then of any later one.

    `tables` are patterns that each match one table. Without `storage`, the dumps go to the default one.
    """

    database: Database
    tables: list[str]
    storage: Storage | None
    recipients: list[str]
    connections: list[dict[str, str]] = field(repr=False)
    keys: Sequence[str] = field(repr=False)
    choices: Mapping[str, Any] = field(repr=False)


def check_clones(
    database: Database,
    tables: Sequence[str],
    before_url: str,
    after_url: str = "",
    *,
    is_order_confirmed: bool = False,
    keys: Sequence[str] = (),
    ca_certificate: str = "",
    choices: Mapping[str, Any] | None = None,
    by: User,
) -> CloneOrder:
    """Connect to the live database and its clones, and return the order. This changes nothing.

    `ca_certificate` has the clones' CAs as PEM, if they differ from the live database's. `choices` are
    further arguments of `read_repair_choices`, such as conditions.

    Raise `ServiceError`, or `PgToolsError` or `CannotDecrypt` if the live database cannot be read.
    """
    require_role(by, Role.ADMIN)
    require_all_databases(by, "add databases")
    require_visible(database, by)
    live = conninfo_for(database)
    refuse_protected(live, live.dbname)
    if not tables:
        raise InvalidValue("tables", "Select at least one table.")
    choices = choices or {}
    selection = read_repair_choices(preview=True, tables=tables, **choices).selection
    require_consistent(selection)
    if after_url and not is_order_confirmed:
        raise InvalidValue("confirm_order", "pgbr cannot tell which clone is earlier. Confirm their order.")
    if needs_key(database, keys):
        raise InvalidValue(
            "private_key",
            f"The dumps will be encrypted like the backups of {database.name}, and pgbr has no key that "
            "decrypts them. Provide the private key with `--key-file`.",
        )
    ca_certificate = ca_certificate.strip()
    with as_invalid_value("ca_certificate", PgToolsError):
        validate_pem(ca_certificate, "", "")

    urls = {"before_url": before_url}
    if after_url:
        urls["after_url"] = after_url
    connections, others = [], {LIVE_DATABASE: live}
    with inspection_limit.acquire(by):
        selected = _find_tables(live, selection.tables)
        for name, url in urls.items():
            with as_invalid_value(name, PgToolsError):
                connection = _connection(database, live, url, ca_certificate)
                clone = parse_connection(owner=database.user, **connection)
                _check_clone(name, clone, others, selected)
            connections.append(connection)
            others[SAME_CLONE] = clone
    exact = [name_pattern(*key) for key in selected]
    storage, recipients = _destination(database)
    return CloneOrder(database, exact, storage, recipients, connections, keys, choices)


def needs_key(database: Database, keys: Sequence[str] = ()) -> bool:
    """Return whether neither `keys` nor a stored key could decrypt the dumps of the database's clones."""
    storage, recipients = _destination(database)
    storage = storage or optional_default_storage()
    if storage is None:
        return False
    recipients = [*recipients, *storage.seal_to.split()]
    known = [*keys, *stored_keys_for(database.user, [storage.pk])]
    return bool(recipients) and set(recipients).isdisjoint(map(age.public_key, known))


def _destination(database: Database) -> tuple[Storage | None, list[str]]:
    """Return the storage and recipients of the database's backups, preferring a schedule that encrypts."""
    schedules = list(database.schedules.order_by("-enabled", "created_at"))
    candidates = [each for each in schedules if recipients_of(each)] or schedules
    if not candidates:
        return database.storage, []
    storage = primary_storage(list(candidates[0].storages.all()))
    return storage or database.storage, recipients_of(candidates[0])


def _connection(database: Database, live: Conninfo, url: str, ca_certificate: str) -> dict[str, str]:
    """Return a clone's settings: the live database's tunnel and, unless the URL has a mode, its TLS."""
    own = parse_url(url, trusted=live.trusted)
    inherited = set(TUNNEL)
    if "sslmode" not in own:
        inherited |= _inherited_tls(live, own, has_ca=bool(ca_certificate))
    options = {name: value for name, value in live.options.items() if name in inherited}
    settings = {"url": add_options(url, options), "ca_certificate": ca_certificate}
    for name in inherited & CONNECTION:
        settings[name] = read_secret(database, name) if name in SECRETS else getattr(database, name)
    return settings


def _inherited_tls(live: Conninfo, own: Mapping[str, str], *, has_ca: bool) -> set[str]:
    """Return the names of the TLS settings and URL options that a clone with the options `own` inherits."""
    names = {name for name in live.options if name.startswith("ssl")}
    names |= {"channel_binding", "ca_certificate", "client_certificate", "client_key"}
    if has_ca or "sslrootcert" in own:  # A revocation list belongs to its CA.
        names -= {"ca_certificate", "sslrootcert", "sslcrl", "sslcrldir"}
    if "sslcert" in own:
        names -= {"client_certificate", "client_key"}
    return names.difference(own)


def _find_tables(live: Conninfo, patterns: Sequence[str]) -> list[RelationKey]:
    """Return the live tables that match, without the partitions that a matching parent covers."""
    with interactive_session(live) as session:
        tables = list_tables(session)
    found: set[RelationKey] = set()
    index = NameIndex(tables)
    for text in patterns:
        pattern = NamePattern(text, 1)
        matching = [key for key in index.candidates(pattern) if pattern.matches(*key)]
        if not matching:
            raise InvalidValue("tables", f"`--table`: {text!r} matches no table in the live database.")
        pattern.require_unambiguous(matching)
        found.update(matching)
    return sorted(key for key in found if found.isdisjoint(tables[key].ancestors))


def _check_clone(
    name: str, clone: Conninfo, others: Mapping[str, Conninfo], tables: Sequence[RelationKey]
) -> None:
    """Refuse a clone that lacks a table, or is one of `others`, whose keys are the refusals."""
    with interactive_session(clone) as session:
        reject_own_database(clone, session, inspect_server(session), run_directly)
        # Addresses do not decide this: a server can have several, and a pooler has one for many servers.
        for refusal, other in others.items():
            with work_directory("clone") as directory:
                if is_same_database(other, session, directory):
                    raise InvalidValue(name, refusal)
        missing = set(tables).difference(list_tables(session))
    if missing:
        names = format_names(map(qualified_name, missing))
        raise InvalidValue(name, f"This clone lacks {names}. Check the database name in its URL.")
