"""Doctor checks of the connections to storages and registered databases."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from django.conf import settings

from dashboard.health.detectors.storage_forecast import space_problems
from dashboard.health.doctor.bugs import DumpedServer, check_dumped_server
from dashboard.health.doctor.finding import failed, finding_of, ok, warning
from dashboard.health.doctor.host import check_free_space
from dashboard.health.doctor.ssh import Advice, lost_sftp_secret_advice, sftp_advice, tunnel_advice
from jobs.catalog.directory_reports import directory_error
from jobs.catalog.disk_space import measure
from jobs.catalog.encryption import exposed_hashes_warning, lapsed_encryption_warning
from jobs.catalog.storage_checks import LOCKS_WILL_END
from jobs.catalog.storage_rules import usage_blockers
from jobs.catalog.storage_warnings import OVERWRITES, OVERWRITES_ADVICE
from jobs.catalog.storages import (
    disabled_message,
    is_disabled,
    is_reachable_here,
    store_for,
    sync_from_settings,
)
from jobs.connections.conninfo import conninfo_for
from jobs.databases import registration
from jobs.models import Database, Storage
from jobs.models.storage import Origin
from jobs.runtime.finding import Finding
from jobs.runtime.host_identity import host_of
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import NoClientTools, PgToolsError
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.privileges import missing_privileges, privileges_advice
from pgbr.postgres.versions import UNCONFIRMED_DOWNLOADS, connected_version, format_version
from pgbr.postgres.wal.replication import is_standby
from pgbr.storage.base import Store, StoreError
from pgbr.storage.object_names import normalize_prefix
from pgbr.util.ssh.errors import SshFailed
from pgbr.util.ssh.host_keys import find_program

MAX_CONCURRENT_CHECKS = 8
RETRY_SECONDS = 3.0  # How long to retry an unreachable storage.

BUCKET_ADVICE = (
    "Only workers on that host can restore from it. To use a bucket that all hosts can reach, set "
    "STORAGE_BUCKET on each of them."
)
CONNECTION_ADVICE = "Fix the connection. Backups fail until it works."
FULL_CONSEQUENCE = "backups to this storage fail when it is full"

MAX_PRIVILEGES_SHOWN = 5

# A check of one storage or server. It avoids the metadata database and can run in any thread.
type PreparedCheck[Result] = Callable[[], Result]


@dataclass(frozen=True)
class CheckedDatabase:
    """The result of connecting to a database. `server` is None if the connection failed."""

    finding: Finding
    server: DumpedServer | None = None


def check_storages() -> Iterator[Finding]:
    sync_from_settings()
    rows = list(Storage.objects.filter(lost_at=None).order_by("name"))
    yield from _run_concurrently([_prepare_storage_check(row) for row in rows])
    spaces = measure()
    for row in rows:
        yield from map(finding_of, space_problems(row, spaces.get(row)))  # No worker may have measured it.
        if lapsed := lapsed_encryption_warning(row):
            yield warning(f"encryption of {row.name!r}", *lapsed)
        if exposed := exposed_hashes_warning(row):
            yield warning(f"password hashes in {row.name!r}", *exposed)


def check_ssh_client() -> Iterator[Finding]:
    """Check that the OpenSSH client is installed, if a database or storage needs it."""
    sftp_storages = Storage.objects.filter(lost_at=None).exclude(ssh="")
    if not (Database.objects.exclude(ssh="").exists() or sftp_storages.exists()):
        return
    try:
        find_program("ssh-keyscan")
        yield ok("SSH client", find_program("ssh"))
    except SshFailed as error:
        yield failed("SSH client", str(error), "Every worker and web server needs it for tunnels and SFTP.")


def check_servers(tools: Sequence[Toolset]) -> Iterator[Finding]:
    """Check each database, then report the known bugs of their servers, once for each server."""
    rows = Database.objects.select_related("user").order_by("name", "user_id")
    servers = set()
    for checked in _run_concurrently([_prepare_server_check(row, tools) for row in rows]):
        yield checked.finding
        if checked.server is not None:
            servers.add(checked.server)
    for server in sorted(servers):
        yield from check_dumped_server(server)


def _run_concurrently[Result](checks: Sequence[PreparedCheck[Result]]) -> Iterator[Result]:
    with ThreadPoolExecutor(MAX_CONCURRENT_CHECKS) as pool:
        yield from pool.map(lambda check: check(), checks)


def _prepare_storage_check(row: Storage) -> PreparedCheck[Finding]:
    subject = f"storage {row.name!r}"
    if not is_reachable_here(row):
        elsewhere = f"Not checked: it is a directory on the host {host_of(row.home)}."
        if row.origin == Origin.BUILT_IN and not usage_blockers(row):
            return lambda: ok(subject, f"an unused directory on the host {host_of(row.home)}")
        return lambda: warning(subject, elsewhere, BUCKET_ADVICE)
    if row.as_of:
        return partial(_check_past_storage, subject, row)
    if is_disabled(row):
        if error := directory_error(row):
            return lambda: failed(subject, error, "Its backups cannot be read until this is fixed.")
        return lambda: ok(subject, "read-only, because DISABLE_LOCAL_STORAGE is set")
    place = row.endpoint or row.bucket or row.folder or settings.BACKUP_FOLDER
    remedy = f"Check its settings and {place}."
    try:
        store = store_for(row, retry_seconds=RETRY_SECONDS, to_write=True)
    except CannotDecrypt as error:
        problem = failed(subject, str(error), lost_sftp_secret_advice(row) if row.ssh else remedy)
        return lambda: problem
    advice = sftp_advice(row) if row.ssh else lambda _: remedy
    if row.is_local:  # Its first use records its marker in the metadata database.
        finding = _check_storage(subject, store, row.prefix, advice, row.folder)
        return lambda: finding
    return lambda: _check_storage(subject, store, row.prefix, advice, "")


def _check_past_storage(subject: str, row: Storage) -> Finding:
    try:
        store_for(row, retry_seconds=RETRY_SECONDS).keeps_versions(normalize_prefix(row.prefix))
    except (StoreError, CannotDecrypt) as error:
        return failed(subject, str(error), "Its backups cannot be read until this is fixed.")
    return ok(subject, disabled_message(row))


def _check_storage(subject: str, store: Store, prefix: str, advice: Advice, directory: str) -> Finding:
    try:
        store.prepare()
    except StoreError as error:
        return failed(subject, str(error), advice(error))
    probe = store.probe(prefix)
    if not probe.usable:
        return failed(subject, f"{probe.put or probe.get}", advice(None))
    if store.extension_error:
        return warning(subject, store.extension_error, LOCKS_WILL_END)
    errors = {"list": probe.list, "delete": probe.delete}
    if denied := "; cannot ".join(f"{name}: {reason}" for name, reason in errors.items() if reason):
        allow = "Unless this is intended, allow list and delete. Retention and deleting backups need both."
        if store.overwrites:
            denied, allow = f"{denied} {OVERWRITES}", f"{allow} {OVERWRITES_ADVICE}"
        return warning(subject, f"can write and read, but cannot {denied}", allow)
    message = "can write, read, list and delete"
    if store.keeps_deleted:
        message += " (the bucket keeps deleted files behind delete markers)"
    if store.overwrites:
        return warning(subject, f"{message}. {OVERWRITES}", OVERWRITES_ADVICE)
    if directory:
        return check_free_space(subject, message, shutil.disk_usage(directory).free, FULL_CONSEQUENCE)
    return ok(subject, message)


def _prepare_server_check(row: Database, tools: Sequence[Toolset]) -> PreparedCheck[CheckedDatabase]:
    subject = f"database {row.name!r}"
    try:
        conninfo = conninfo_for(row)
    except (PgToolsError, CannotDecrypt) as error:
        problem = failed(subject, str(error), "Enter its URL again.")
        return lambda: CheckedDatabase(problem)
    advice = tunnel_advice(row, CONNECTION_ADVICE)
    return lambda: _check_server(subject, conninfo, tools, advice)


def _check_server(
    subject: str, conninfo: Conninfo, tools: Sequence[Toolset], advice: Advice
) -> CheckedDatabase:
    try:
        with registration.interactive_session(conninfo) as session:
            version = connected_version(session.info)
            server = DumpedServer(conninfo.host_label, version, is_standby(session))
            missing = missing_privileges(session, DumpFlags())
    except PgToolsError as error:
        return CheckedDatabase(failed(subject, str(error), advice(error)))
    return CheckedDatabase(_check_tools_and_privileges(subject, server, tools, missing), server)


def _check_tools_and_privileges(
    subject: str, server: DumpedServer, tools: Sequence[Toolset], missing: Sequence[str]
) -> Finding:
    major, _ = server.version
    where = f"PostgreSQL {format_version(server.version)} at {server.address}"
    try:
        toolset = binaries.choose_toolset(major, tools)
    except NoClientTools as error:
        if major in UNCONFIRMED_DOWNLOADS:
            return warning(subject, f"{where}: client tools may not be available to download.", str(error))
        if binaries.major_to_install(major) in binaries.INSTALLABLE:
            return warning(subject, f"{where}: the first backup will download client tools.", str(error))
        return failed(subject, where, str(error))
    if missing:
        more = len(missing) - MAX_PRIVILEGES_SHOWN
        shown = "; ".join(missing[:MAX_PRIVILEGES_SHOWN]) + (f" and {more} more" if more > 0 else "")
        remedy = f"{privileges_advice(missing)} Otherwise, full backups fail or are incomplete."
        return warning(subject, f"{where}: the role lacks {shown}.", remedy)
    return ok(subject, f"{where}, using pg_dump {toolset.label}")
