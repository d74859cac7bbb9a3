"""A pytest plugin that creates a state directory and an embedded server for the test run.

It is loaded before Django's settings.
"""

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

    Every test database is hundreds of small files, which are much cheaper to create in memory. Benchmarks
    that need a disk set TEST_RUN_ROOT.
    """
    if root := os.environ.get("TEST_RUN_ROOT"):
        return root
    memory = "/dev/shm"
    if not os.access(memory, os.W_OK) or os.statvfs(memory).f_flag & os.ST_NOEXEC:
        return "/tmp"
    installed = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return memory if min(shutil.disk_usage(memory).free, installed // 2) > MIN_MEMORY_BYTES else "/tmp"


HOME = Path(os.environ.get("PGBR_TEST_HOME") or tempfile.mkdtemp(prefix="pgbr-t-", dir=_temporary_root()))
tempfile.tempdir = str(HOME.parent)
OURS = "PGBR_TEST_HOME" not in os.environ
# Each pytest-xdist process has separate backup and scratch directories, so that tests do not see files from
# tests running in parallel.
STATE = HOME / os.environ.get("PYTEST_XDIST_WORKER", "main")

for name in set(os.environ) - {"PGBR_TEST_CACHE"}:
    if name.startswith(("STORAGE_", "PGBR_", "PG", "DATABASE_", "AWS_")):
        del os.environ[name]
# No test may find this machine's AWS credentials or ask a metadata service for them.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
os.environ["AWS_SHARED_CREDENTIALS_FILE"] = os.environ["AWS_CONFIG_FILE"] = os.devnull
# Set these variables to empty strings so that the checkout's .env does not affect the tests.
for line in (CHECKOUT / ".env").read_text().splitlines() if (CHECKOUT / ".env").exists() else []:
    os.environ[line.partition("=")[0].strip()] = ""
# A background job ignores SIGINT, and nohup ignores SIGHUP. Child processes would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
os.environ["PGBR_TEST_HOME"] = str(HOME)  # pytest-xdist workers share the first process's server
os.environ["PGBR_HOME"] = str(HOME)
os.environ["TZ"] = "UTC"  # In another zone, commands refuse a time without a zone.
os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # Playwright's sync API runs a loop in this thread


def _start() -> None:
    from pgbr.embedded import server
    from pgbr.postgres.servers import conda
    from tests import servers

    HOME.chmod(0o755)
    # Every PGBR_HOME of this run uses the cached build and does not download its own.
    os.environ["PGBR_PG_BIN"] = str(conda.ensure(servers.cache(), "postgresql", server.NEW_MAJOR).bin)
    if servers.TEST_NEWEST:
        for major in sorted(servers.FROM_DEBIAN.intersection(servers.MAJORS)):
            os.environ["PGBR_PG_BIN"] += f",{servers.toolset(major).bin}"
    if servers.TEST_MAJOR:
        os.environ["PGBR_PG_BIN"] += f",{servers.toolset(servers.TEST_MAJOR).bin}"
    server.SETTINGS["max_connections"] = "300"  # enough for twenty workers alongside other tests
    own = server.ensure(HOME)
    if OURS:
        servers.open_session()
        atexit.register(_stop)
        _tune(own)


def _tune(own) -> None:
    """Trade durability and password strength for speed, on this run's server only."""
    import psycopg
    from psycopg import sql

    from pgbr.embedded import server
    from tests.scram import cheap_verifier

    root = server.superuser(HOME)
    with psycopg.connect(
        host=root.host, port=root.port, user=root.user, password=root.password, autocommit=True
    ) as session:
        for name in ("fsync", "full_page_writes"):
            session.execute(f"ALTER SYSTEM SET {name} = off")
        session.execute("SELECT pg_reload_conf()")
        statement = sql.SQL("ALTER ROLE {} PASSWORD {}")
        session.execute(statement.format(sql.Identifier(own.user), cheap_verifier(own.password)))


def _stop() -> None:
    from pgbr.embedded import server

    server.stop(HOME)
    shutil.rmtree(HOME, ignore_errors=True)


_start()
