"""Doctor checks of the configuration and the metadata database."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
from django.conf import settings
from django.core import checks
from django.db import connection
from django.db.migrations.executor import MigrationExecutor
from django.db.utils import Error

from dashboard.health.doctor.finding import failed, ok, warning
from dashboard.health.doctor.workers import check_clock
from jobs.runtime.finding import Finding
from pgbr.embedded import server as embedded
from pgbr.invocation import command
from pgbr.postgres.servers.os_user import LocalServerError
from pgbr.postgres.versions import OLDEST_MAJOR, connected_version, format_version

CONNECTIONS_WARNING_RATIO = 0.9  # The fraction of max_connections above which to warn.
CAN_CREATE_SQL = "SELECT pg_catalog.has_schema_privilege(pg_catalog.current_schema(), 'CREATE')"
STATE_SQL = """
    SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only') = 'on',
        pg_catalog.current_setting('max_connections')::int,
        (SELECT count(*) FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend')
"""


def check_configuration() -> Iterator[Finding]:
    found = checks.run_checks(include_deployment_checks=False)
    messages = [message for message in found if not message.is_silenced()]
    for message in messages:
        finding = failed if message.is_serious() else warning
        yield finding("configuration", message.msg, message.hint or "")
    if not messages:
        yield ok("configuration", f"valid, state in {settings.PGBR_HOME}")


def check_database() -> Iterator[Finding]:
    """Check that the metadata database is reachable, recent enough, writable and migrated."""
    if problem := _check_connection():
        yield problem
        return
    version = connected_version(connection.cursor().connection.info)
    kind = "embedded" if settings.EMBEDDED_DATABASE else "from DATABASE_URL"
    if version[0] < OLDEST_MAJOR:
        remedy = f"Use PostgreSQL {OLDEST_MAJOR} or newer for DATABASE_URL."
        yield failed("database", f"PostgreSQL {version[0]}, {kind}", remedy)
        return
    yield ok("database", f"PostgreSQL {format_version(version)}, {kind}")
    yield from _check_state()
    yield from _check_migrations()
    yield check_clock()
    yield from _check_direct_url()


def _check_connection() -> Finding | None:
    try:
        if settings.EMBEDDED_DATABASE:
            server = embedded.ensure(settings.PGBR_HOME)
            # The settings were loaded before the server existed, or before it moved to another port.
            connection.settings_dict.update(HOST=server.host, PORT=str(server.port), PASSWORD=server.password)
        connection.ensure_connection()
    except LocalServerError as error:
        remedy = f"Fix this error. `{command('embedded-db status')}` shows the location of the server log."
        return failed("database", str(error), remedy)
    except Error as error:
        if settings.EMBEDDED_DATABASE:
            remedy = f"Run `{command('embedded-db status')}` to find the server log, and check it."
        else:
            remedy = (
                "Check DATABASE_URL, and that the server is running and accepts connections from this host."
            )
        return failed("database", " ".join(str(error).split()), remedy)
    return None


def _check_state() -> Iterator[Finding]:
    """Report if the metadata database is a standby, is read-only or is nearly out of connections.

    Such a server responds but cannot be used.
    """
    with connection.cursor() as cursor:
        cursor.execute(STATE_SQL)
        in_recovery, read_only, max_connections, in_use = cursor.fetchone()
    if in_recovery:
        remedy = "Point DATABASE_URL at the primary."
        yield failed("database", "The server is a standby and does not accept writes.", remedy)
    elif read_only:
        remedy = "Check why default_transaction_read_only is set for the database, the role or the server."
        yield failed("database", "The metadata database is read-only.", remedy)
    if in_use > CONNECTIONS_WARNING_RATIO * max_connections:
        remedy = "Raise max_connections or close unused connections. Each worker uses up to 16."
        yield warning("connections", f"{in_use} of {max_connections} connections are in use.", remedy)


def _check_migrations() -> Iterator[Finding]:
    """Check whether the applied migrations are older or newer than this code."""
    executor = MigrationExecutor(connection)
    loader = executor.loader
    missing = executor.migration_plan(loader.graph.leaf_nodes())
    known = {app for app, _ in loader.disk_migrations}
    unknown = sorted(
        f"{app}.{name}"
        for app, name in loader.applied_migrations
        if app in known and (app, name) not in loader.disk_migrations
    )
    if missing:
        yield failed("migrations", f"{len(missing)} not applied", _migrate_advice())
    if unknown:
        message = f"A newer pgbr applied migrations that this version lacks: {', '.join(unknown[:5])}."
        remedy = "Upgrade pgbr on this host to the same version."
        yield failed("migrations", message, remedy)
    if not missing and not unknown:
        yield ok("migrations", "all applied")


def _migrate_advice() -> str:
    with connection.cursor() as cursor:
        cursor.execute(CAN_CREATE_SQL)
        row = cursor.fetchone()
    if row and row[0]:
        return f"Run `{command('migrate')}`."
    role = connection.get_connection_params().get("user") or "the role"
    return (
        f"The role cannot create tables. Make {role} the owner of the database, or GRANT CREATE ON "
        f"SCHEMA public to it. Then run `{command('migrate')}`."
    )


def _check_direct_url() -> Iterator[Finding]:
    if not settings.DATABASE_DIRECT_URL:
        return
    try:
        with psycopg.connect(settings.DATABASE_DIRECT_URL, connect_timeout=10):
            yield ok("direct connection", "reachable")
    except psycopg.Error as error:
        remedy = "Check DATABASE_DIRECT_URL. It is used for LISTEN; without it, pgbr falls back to polling."
        yield failed("direct connection", " ".join(str(error).split()), remedy)
