"""Checks for leftover files, databases, processes and sessions, and for secrets in logs."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import psycopg
from django.conf import settings
from django.db import connection
from django.test import override_settings

from jobs.runtime import scratch
from tests import s3server, servers
from tests.chaos.flows.scene import Scene
from tests.processes import mentioning, program, working_directories
from tests.waiting import until

TOOLS = ("pg_dump", "pg_dumpall", "pg_restore", "psql")
PATIENCE = 30.0
SESSIONS = """
SELECT format('%s in %s: %s', application_name, datname, left(query, 60)) FROM pg_stat_activity
WHERE application_name LIKE 'pgbr%' AND backend_type = 'client backend'
"""
TEMPORARY = r"SELECT datname FROM pg_database WHERE datname LIKE 'pgbr\_%'"
TEXT_COLUMNS = {
    "job_queue": "last_error || payload::text", "job_timeline": "detail", "activity_events": "detail::text",
    "backup_jobs": "concat(error, log, warnings, manifest)", "restore_jobs": "concat(error, log, warnings)",
    "migration_jobs": "concat(error, log, warnings)", "backup_copies": "error", "storages": "swept::text",
}  # fmt: skip
RAISED = re.compile(r"    [A-Za-z_][\w.]*(: |$)")
# The last line of a traceback caused by an outage of the metadata database.
OUTAGE_TRACEBACK = re.compile(
    r"[\w.]*(OperationalError|InterfaceError|ReadOnlySqlTransaction|InternalError|VerdictUnknown)\b"
)
# urllib3 logs its own warning, with a traceback, when a response is cut off in its headers.
CUT_HEADERS = "HeaderParsingError"


def left(scene: Scene) -> Iterator[str]:
    for what, look in (
        ("scratch", lambda: scratch_files(scene)),
        ("a tool", lambda: tools(scratch_folders(scene))),
        ("a session", lambda: query_all_servers(scene, SESSIONS)),
        ("a database", lambda: query_all_servers(scene, TEMPORARY)),
        ("a scratch server", lambda: scratch_servers(scene.stage.scratch)),
    ):
        yield from (f"{what} is left: {one}" for one in remaining_after_wait(look))


def remaining_after_wait(look: Callable[[], Iterable[str]], seconds: float = PATIENCE) -> list[str]:
    """Poll `look` until it finds nothing, and return what is still there after `seconds`."""
    found: list[str] = []

    def nothing() -> bool:
        found[:] = look()
        return not found

    with suppress(AssertionError):
        until(nothing, "nothing is left", seconds=seconds)
    return found


def scratch_folders(scene: Scene) -> list[Path]:
    return [*(worker.scratch for worker in scene.stage.workers), *unswept(scene)]


def unswept(scene: Scene) -> list[Path]:
    """Return the scratch directories of the web server and this process, which no worker cleans."""
    return [scene.stage.scratch / "web", Path(settings.SCRATCH_FOLDER)]


def scratch_files(scene: Scene) -> Iterator[str]:
    for folder in unswept(scene):
        with override_settings(SCRATCH_FOLDER=folder):
            scratch.sweep_orphans()
    for folder in scratch_folders(scene):
        yield from (str(path) for path in folder.iterdir())


def tools(folders: Iterable[Path]) -> Iterator[str]:
    """Yield the running client tools that refer to one of these scratch directories."""
    for folder in folders:
        for pid in mentioning(str(folder)):
            name = program(pid)
            if name in TOOLS:
                yield f"{name}, pid {pid}"


def scratch_servers(folder: Path) -> Iterator[str]:
    for pid, where in working_directories().items():
        if Path(where).is_relative_to(folder):
            yield f"pid {pid} in {where}"


def query_all_servers(scene: Scene, query: str) -> Iterator[str]:
    for server in scene.stage.servers:
        with server.session() as session:
            yield from (
                f"{found} at {server.name}" for (found,) in session.execute(query.encode()).fetchall()
            )


def secrets(scene: Scene) -> dict[str, str]:
    """Return a description of each secret that must not appear in a log, keyed by its value."""
    found = {password: f"the password of {role}" for role, password in servers.PASSWORDS.items()}
    found |= dict.fromkeys(settings.ENCRYPTION_KEYS, "an encryption key")
    found |= {
        settings.SECRET_KEY: "the secret key", s3server.shared().secret_key: "the secret of the store",
        str(connection.settings_dict["PASSWORD"]): "the password of pgbr's own database",
        "correct horse battery": "the password of an account", "AGE-SECRET-KEY-1": "a private key",
    }  # fmt: skip
    for secret, what in list(found.items()):
        found[quote(secret, safe="")] = what
    return {secret: what for secret, what in found.items() if secret}


def leaked_secrets_and_bugs(scene: Scene, session: psycopg.Connection[tuple[object, ...]]) -> Iterator[str]:
    """Yield secrets found in logs or in user-visible columns, and log entries that indicate a bug."""
    known = secrets(scene)
    for path in scene.stage.logs():
        lines = path.read_text(errors="replace").splitlines()
        for number, line in enumerate(lines, 1):
            yield from (f"{path.name}:{number} tells {what}" for what in secrets_in(line, known))
        if path.parent == scene.stage.log_folder:
            yield from (f"{path.name}:{found}" for found in defects(lines))
    for table, words in TEXT_COLUMNS.items():
        for (said,) in session.execute(f"SELECT {words} FROM {table}".encode()).fetchall():
            yield from (f"{table} tells {what}" for what in secrets_in(str(said or ""), known))


def defects(lines: list[str]) -> Iterator[str]:
    """Yield the lines of a pgbr log that indicate a bug.

    These are lines that report an internal error, and tracebacks other than for an outage of the metadata
    database. A traceback is reported as its log line and its exception. Tracebacks are indented, and an
    exception message may span several lines.
    """
    event, raised = "", ""
    for number, line in enumerate([*lines, ""], 1):
        if "internal error" in line.lower():
            yield f"{number}: {line[:300]}"
        if line.startswith("    "):
            raised = line.strip() if RAISED.match(line) else raised
            continue
        is_cut = " urllib3.connection " in event and CUT_HEADERS in raised
        if raised and not (OUTAGE_TRACEBACK.match(raised) or is_cut):
            yield f"{number}: {event[:200]}: {raised[:200]}"
        event, raised = line, ""


def secrets_in(text: str, known: dict[str, str]) -> list[str]:
    return [what for secret, what in known.items() if secret in text]
