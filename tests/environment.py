"""A pytest plugin, loaded before Django's settings: a state folder and an embedded server for this run."""

from __future__ import annotations

import atexit
import os
import shutil
import signal
import tempfile
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parent.parent
MIN_MEMORY_BYTES = 8 << 30


def _temporary_root() -> str:
    """Return /dev/shm if it is large enough, else /tmp. Both are short: a socket path has at most 107 bytes.

    Every test database is hundreds of small files, which are much cheaper to create in memory.
    """
    memory = "/dev/shm"
    if not os.access(memory, os.W_OK) or os.statvfs(memory).f_flag & os.ST_NOEXEC:
        return "/tmp"
    installed = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return memory if min(shutil.disk_usage(memory).free, installed // 2) > MIN_MEMORY_BYTES else "/tmp"


HOME = Path(os.environ.get("PGBR_TEST_HOME") or tempfile.mkdtemp(prefix="pgbr-t-", dir=_temporary_root()))
tempfile.tempdir = str(HOME.parent)
OURS = "PGBR_TEST_HOME" not in os.environ
# Backups and scratch of one process of pytest-xdist, so that what one test leaves is not another's.
STATE = HOME / os.environ.get("PYTEST_XDIST_WORKER", "main")

for name in set(os.environ) - {"PGBR_TEST_CACHE"}:
    if name.startswith(("STORAGE_", "PGBR_", "PG", "DATABASE_")):
        del os.environ[name]
# Set but empty: what a checkout's .env says is not for its tests.
for line in (CHECKOUT / ".env").read_text().splitlines() if (CHECKOUT / ".env").exists() else []:
    os.environ[line.partition("=")[0].strip()] = ""
# A run in the background of a shell ignores Ctrl-C, one under nohup SIGHUP, and so would all they start.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
os.environ["PGBR_TEST_HOME"] = str(HOME)  # workers of pytest-xdist share the server of the first process
os.environ["PGBR_HOME"] = str(HOME)
os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # Playwright's sync API runs a loop in this thread


def _start() -> None:
    from pgbr import conda, embedded
    from tests import servers

    HOME.chmod(0o755)
    # Every PGBR_HOME of this run uses the cached build and does not download its own.
    os.environ["PGBR_PG_BIN"] = str(conda.ensure(servers.cache(), "postgresql", embedded.NEW_MAJOR).bin)
    embedded.SETTINGS["max_connections"] = "300"  # for twenty workers beside other tests
    own = embedded.ensure(HOME)
    if OURS:
        servers.open_session()
        atexit.register(_stop)
        _tune(own)


def _tune(own) -> None:
    """Trade durability and password strength for speed, on this run's server only."""
    import psycopg
    from psycopg import sql

    from pgbr import embedded
    from tests.scram import cheap_verifier

    root = embedded.superuser(HOME)
    with psycopg.connect(
        host=root.host, port=root.port, user=root.user, password=root.password, autocommit=True
    ) as session:
        for name in ("fsync", "full_page_writes"):
            session.execute(f"ALTER SYSTEM SET {name} = off")
        session.execute("SELECT pg_reload_conf()")
        statement = sql.SQL("ALTER ROLE {} PASSWORD {}")
        session.execute(statement.format(sql.Identifier(own.user), cheap_verifier(own.password)))


def _stop() -> None:
    from pgbr import embedded

    embedded.stop(HOME)
    shutil.rmtree(HOME, ignore_errors=True)


_start()
