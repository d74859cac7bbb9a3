"""A replacement for Django's `migrate` command that is safe to run while pgbr is running."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Mapping
from typing import Any, cast

from django.apps import apps
from django.conf import settings
from django.core.checks import Tags
from django.core.management.base import CommandError
from django.core.management.commands import migrate
from django.db import connections
from django.db.migrations.exceptions import MigrationSchemaMissing
from django.db.utils import InternalError, OperationalError

from dashboard.management.base import EXIT_REFUSED, Refused
from jobs.errors import ServiceError
from pgbr.database.base import DatabaseWrapper
from pgbr.invocation import command
from pgbr.system_checks import CONFIGURATION
from pgbr.util.backoff import backoff_delay

OTHER_COMMAND = (
    f"`{command('migrate')}` updates pgbr's own tables. To copy one of your databases to another server, run "
    f"`{command('database migrate --from NAME --to TARGET')}`."
)
DJANGO_ERROR_PREFIX = "Unable to create the django_migrations table ("
# A schema change waits for the table's readers, and blocks all other queries while it waits.
LOCK_SECONDS = 2
RETRY_SECONDS = 900.0
LOCK_TIMEOUT, DEADLOCK = "55P03", "40P01"
DDL_PATTERN = re.compile(r"\s*(ALTER|CREATE|DROP)\b")
DROP_DEFAULT_PATTERN = re.compile(r'ALTER TABLE "\w+" ALTER COLUMN "\w+" DROP DEFAULT')
OLDEST_TRANSACTION_SQL = """
SELECT format('pid %%s, role %%s (%%s), started at %%s', pid, usename, application_name, xact_start)
FROM pg_stat_activity
WHERE datname = current_database() AND pid <> pg_backend_pid() AND xact_start IS NOT NULL
ORDER BY xact_start
LIMIT 1
"""


class Command(migrate.Command):
    """Django's `migrate`, adapted to run while workers and web servers of the previous version run.

    It waits for locks in short attempts. New columns keep their database default, so that older code that
    does not know them can still insert rows. Errors are reported in one line.
    """

    help = (
        "Create or update the tables of the metadata database, then apply the file in PGBR_CONFIG. It is "
        "safe to run while pgbr is running."
    )
    # The URL checks would import the whole dashboard and the API at every start. `doctor` runs them.
    requires_system_checks = (CONFIGURATION, Tags.database, Tags.models)

    def run_from_argv(self, argv: list[str]) -> None:
        if any(word.partition("=")[0] in ("--from", "--to") for word in argv):
            self.stderr.write(OTHER_COMMAND)
            raise SystemExit(EXIT_REFUSED)
        super().run_from_argv(argv)

    def handle(self, *args: Any, **options: Any) -> None:
        if options["app_label"] and options["app_label"] not in apps.app_configs:
            # The argument is not shown, because it may be a URL with a password.
            raise CommandError(f"The argument is not the label of an installed app. {OTHER_COMMAND}")
        deadline, failures = time.monotonic() + RETRY_SECONDS, 0
        while not self._try_migrate(args, options, last_attempt=time.monotonic() > deadline):
            failures += 1
            time.sleep(backoff_delay(failures, first=0.5))
        is_partial = any(options[name] for name in ("app_label", "plan", "check_unapplied", "fake", "prune"))
        if settings.PGBR_CONFIG and not is_partial:
            from dashboard.config.startup import apply_at_startup  # It loads pydantic.

            try:
                apply_at_startup(self.stdout.write, self.stderr.write)
            except ServiceError as error:
                raise Refused(str(error)) from None

    def _try_migrate(self, args: Any, options: Any, *, last_attempt: bool) -> bool:
        """Run the migrations once, and return False if a lock conflict requires another attempt.

        Migrations that were applied stay applied. Raise `Refused` for other database errors, and for a
        lock conflict if `last_attempt` is true.
        """
        connection = cast(DatabaseWrapper, connections[options["database"]])
        try:
            with connection.execute_wrapper(_execute_online), connection.response_timeout(None):
                super().handle(*args, **options)
        except (MigrationSchemaMissing, OperationalError, InternalError) as error:
            busy = getattr(error.__cause__, "sqlstate", None) in (LOCK_TIMEOUT, DEADLOCK)
            if busy and not last_attempt:
                self.stderr.write(
                    f"\nA table is locked. Retrying. Oldest transaction: {_oldest_transaction(connection)}"
                )
                return False
            reason = str(error).strip().splitlines()[0].removeprefix(DJANGO_ERROR_PREFIX).rstrip(".)")
            raise Refused(
                f"The tables of the metadata database cannot be created or changed: {reason}. "
                f"Run `{command('doctor')}` for details."
            ) from error
        return True


def _execute_online(
    execute: Callable[..., Any], statement: str, parameters: Any, many: bool, context: Mapping[str, Any]
) -> Any:
    """Execute a schema migration's SQL statement in a way that is safe while pgbr is running.

    Skip DROP DEFAULT, and set a short lock timeout for DDL.
    """
    if DROP_DEFAULT_PATTERN.fullmatch(statement):
        return None
    if DDL_PATTERN.match(statement) and context["connection"].in_atomic_block:
        context["cursor"].cursor.execute(f"SET LOCAL lock_timeout = '{LOCK_SECONDS}s'")
    return execute(statement, parameters, many, context)


def _oldest_transaction(connection: Any) -> str:
    with connection.cursor() as cursor:
        cursor.execute(OLDEST_TRANSACTION_SQL, [])
        found = cursor.fetchone()
    return str(found[0]) if found else "none"
