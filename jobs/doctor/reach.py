"""Doctor checks of the connections to storages and registered databases."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings

from jobs import databases
from jobs.crypto import CannotDecrypt
from jobs.doctor.finding import Finding, broken, doubtful, well
from jobs.doctor.machine import room
from jobs.homes import host_of
from jobs.models import Database, Storage
from jobs.models.storage import StorageKind
from jobs.pgtools import binaries
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import NoClientTools, PgToolsError
from jobs.pgtools.flags import DumpFlags
from jobs.pgtools.privileges import missing_privileges
from jobs.pgtools.toolset import Toolset
from jobs.storage.base import Probe, Store, StoreError
from jobs.stores import follow_settings, is_here, store_for
from jobs.targets import conninfo_for

AT_ONCE = 8
PATIENCE_SECONDS = 3.0  # How long to retry an unreachable storage.

BUCKET = (
    "Only workers there can restore from it. Let backups go to a bucket, which every machine reaches: set "
    "STORAGE_BUCKET everywhere."
)
FULL = "backups into it fail when it is full"

SHOWN = 5
GRANT = "Grant that, or membership of pg_read_all_data: a backup of everything fails without."

# A check of one storage or server. It avoids the metadata database and can run in any thread.
Look = Callable[[], Finding]


def storages() -> Iterator[Finding]:
    follow_settings()
    yield from _all([_storage_look(row) for row in Storage.objects.order_by("name")])


def servers(tools: Sequence[Toolset]) -> Iterator[Finding]:
    rows = Database.objects.select_related("user").order_by("name", "user_id")
    yield from _all([_server_look(row, tools) for row in rows])


def _all(looks: Sequence[Look]) -> Iterator[Finding]:
    with ThreadPoolExecutor(AT_ONCE) as pool:
        yield from pool.map(lambda look: look(), looks)


def _storage_look(row: Storage) -> Look:
    subject = f"storage {row.name!r}"
    if not is_here(row):
        elsewhere = f"a folder of the machine {host_of(row.home)}, which is not looked at from here"
        return lambda: doubtful(subject, elsewhere, BUCKET)
    remedy = f"Check its settings, and {row.endpoint or row.bucket or row.folder or settings.BACKUP_FOLDER}."
    try:
        store = store_for(row, retry_seconds=PATIENCE_SECONDS, to_write=True)
    except CannotDecrypt as error:
        problem = broken(subject, str(error), remedy)
        return lambda: problem
    folder = row.folder if row.kind == StorageKind.FOLDER else ""
    return lambda: _storage(subject, store, row.prefix, remedy, folder)


def _storage(subject: str, store: Store, prefix: str, remedy: str, folder: str) -> Finding:
    try:
        store.prepare()
    except StoreError as error:
        return broken(subject, str(error), remedy)
    probe = store.probe(prefix)
    if not probe.usable:
        return broken(subject, f"{probe.put or probe.get}", remedy)
    lacking = _lacking(probe)
    if lacking:
        allow = "Fine if that is meant; else allow it: deleting backups and retention need both."
        return doubtful(subject, f"stores and reads, but cannot {lacking}", allow)
    fine = "stores, reads, lists and deletes"
    return room(subject, fine, shutil.disk_usage(folder).free, FULL) if folder else well(subject, fine)


def _lacking(probe: Probe) -> str:
    denied = {"list": probe.list, "delete": probe.delete}
    return "; cannot ".join(f"{name}: {reason}" for name, reason in denied.items() if reason)


def _server_look(row: Database, tools: Sequence[Toolset]) -> Look:
    subject = f"database {row.name!r}"
    try:
        conninfo = conninfo_for(row)
    except (PgToolsError, CannotDecrypt) as error:
        problem = broken(subject, str(error), "Enter its URL again.")
        return lambda: problem
    return lambda: _server(subject, conninfo, tools)


def _server(subject: str, conninfo: Conninfo, tools: Sequence[Toolset]) -> Finding:
    try:
        with databases.session(conninfo) as session:
            version = session.info.server_version
            lacking = missing_privileges(session, DumpFlags())
    except PgToolsError as error:
        return broken(subject, str(error), "Its backups fail until the login works again.")
    major = version // 10000
    where = f"PostgreSQL {major}.{version % 10000} at {conninfo.host_label}"
    try:
        chosen = binaries.choose(major, tools)
    except NoClientTools as error:
        if binaries.major_to_install(major) in binaries.INSTALLABLE:
            return doubtful(subject, f"{where}: its first backup has to download client tools.", str(error))
        return broken(subject, where, str(error))
    if lacking:
        shown = "; ".join(lacking[:SHOWN]) + (
            f" and {len(lacking) - SHOWN} more" if len(lacking) > SHOWN else ""
        )
        return doubtful(subject, f"{where}: its login lacks {shown}.", GRANT)
    return well(subject, f"{where}, dumped by {chosen.label}")
