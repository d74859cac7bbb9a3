"""Temporary PostgreSQL servers of several major versions, shared by the whole test run.

A server starts when a test first requests its version. Other processes in the run find it through an
environment variable. `close` stops all servers, and each run cleans up after earlier runs that were killed.
"""

from __future__ import annotations

import atexit
import fcntl
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from urllib.parse import quote

import psycopg
import pytest
from psycopg import sql

from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.servers import conda
from pgbr.postgres.servers.cluster import Cluster, PortTaken
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import OTHER_USER, can_access, chown_tree, server_account
from pgbr.postgres.versions import SUPPORTED
from tests import debian_builds
from tests.scram import cheap_verifier

# CI tests the versions that conda-forge has. The newer ones come from Debian, and only in the `all` tier.
MAJORS = tuple(major for major in SUPPORTED if major not in debian_builds.ONLY_FROM_DEBIAN)
# With TEST_MAJOR=19, a test that asks for one of `REPLACEABLE` gets that version. See tests/README.md.
TEST_MAJOR = int(os.environ.get("TEST_MAJOR") or 0)
REPLACEABLE = (16, 17, 18)
# With TEST_NEWEST=1, servers and workers get Debian's builds, which are usually newer than conda-forge's.
TEST_NEWEST = bool(os.environ.get("TEST_NEWEST"))
FROM_DEBIAN = debian_builds.available_majors() if TEST_NEWEST else set(debian_builds.ONLY_FROM_DEBIAN)
# pgbr supports these only as sources, and never installs them.
OLD_MAJORS = (12, 13)
SUPERUSER = "postgres"
APP = "app"
# This role can only create databases and make `APP` their owner.
RESTORER = "restorer"
# The sample grants to this role. Shared servers always have it, whichever test ran first.
READER = "sample reader"
# The passwords contain characters that are special in a URL, a .pgpass file, a conninfo string or a shell.
PASSWORDS = {SUPERUSER: "super \\ $ecret", APP: "p@ss:w\\rd /%41 'x'", RESTORER: "re:storer"}
SETTINGS = {
    "fsync": "off",
    "synchronous_commit": "off",
    "full_page_writes": "off",
    "shared_buffers": "32MB",
    "max_connections": "100",
    "timezone": "UTC",
    "log_timezone": "UTC",
}
CHECKOUT = Path(__file__).resolve().parent.parent
SESSION = "TEST_RUN_SERVERS"
PREFIX = "pgbr-s-"


class TestServer:
    """A server that is reachable at 127.0.0.1:`port` or through the socket in the directory `host`."""

    __test__ = False

    def __init__(self, major: int, cluster: Cluster, version: tuple[int, int]) -> None:
        self.major = major
        self.version = version
        self.cluster = cluster
        self.port = cluster.port or 0

    @property
    def host(self) -> str:
        """Return the directory that contains the server's socket."""
        return str(self.cluster.run)

    def url(self, dbname: str, user: str = APP, password: str | None = None) -> str:
        """Return a TCP connection URL. The password is optional for the roles in `PASSWORDS`."""
        secret = PASSWORDS[user] if password is None else password
        credentials = f"{quote(user, safe='')}:{quote(secret, safe='')}"
        return f"postgresql://{credentials}@127.0.0.1:{self.port}/{quote(dbname, safe='')}"

    def superuser_url(self, dbname: str = "postgres") -> str:
        return self.url(dbname, SUPERUSER)

    def create_database(self, name: str, owner: str = APP) -> str:
        """Create a database, by default for an unprivileged role, and return its owner's URL."""
        # CREATE DATABASE fails if the template has other sessions. Tests in other processes may connect to
        # template1, but template0 accepts no connections.
        statement = "CREATE DATABASE {} OWNER {} TEMPLATE template0"
        self.execute(sql.SQL(statement).format(sql.Identifier(name), sql.Identifier(owner)))
        return self.url(name, owner, None if owner in PASSWORDS else "")

    def drop_database(self, name: str) -> None:
        """Drop the database if it exists, terminating its connections (from version 13 on)."""
        force = sql.SQL("WITH (FORCE)" if self.major >= 13 else "")
        self.execute(sql.SQL("DROP DATABASE IF EXISTS {} {}").format(sql.Identifier(name), force))

    def execute(self, statement: sql.SQL | sql.Composed, dbname: str = "postgres") -> None:
        """Run one statement as the superuser, outside a transaction."""
        with psycopg.connect(self.superuser_url(dbname), autocommit=True) as conn:
            conn.execute(statement)

    def stop(self, mode: str = "immediate") -> None:
        """Stop the server. Use this only on a server from `private`."""
        self.cluster.stop(mode)

    def start(self) -> None:
        """Start the server again on the same port."""
        self.cluster.start(self.port)


def newer(*values: object) -> object:
    """Return the parameters of a test case that needs one of Debian's builds, which keeps it out of CI."""
    return pytest.param(*values, marks=pytest.mark.exhaustive)


NEWER_MAJORS = [newer(major) for major in debian_builds.ONLY_FROM_DEBIAN]


def get(major: int) -> TestServer:
    """Return the shared server for a major version, starting it on first use."""
    tools = toolset(major)
    return _server(tools, _session() / str(tools.major), shared=True)


def private(major: int, *, from_debian: bool = False) -> TestServer:
    """Start a dedicated server that a test may stop or reconfigure. Call `discard` afterwards."""
    tools = toolset(major, from_debian=from_debian)
    return _server(tools, Path(tempfile.mkdtemp(prefix=f"{major}-", dir=_session())))


def toolset(major: int, *, from_debian: bool = False) -> binaries.Toolset:
    """Return the programs of a major version, which are downloaded on first use."""
    if TEST_MAJOR and major in REPLACEABLE:
        major = TEST_MAJOR
    if major in OLD_MAJORS:
        return _old_toolset(major)
    if from_debian or major in FROM_DEBIAN:
        return binaries.probe_toolset(debian_builds.programs(major, cache()))
    return binaries.install_toolset(major, cache())


def discard(server: TestServer) -> None:
    server.stop()
    shutil.rmtree(server.cluster.data.parent, ignore_errors=True)


def cache() -> Path:
    """Return the directory that caches downloaded programs and empty data directories between runs."""
    given = os.environ.get("PGBR_TEST_CACHE")
    if given:
        return Path(given).absolute()
    inside = CHECKOUT / "var" / "pgtools"
    if os.geteuid() != 0 or can_access(OTHER_USER, inside):
        return inside
    return Path("/var/tmp") / f"pgbr-tests-{sha256(os.fsencode(CHECKOUT)).hexdigest()[:8]}"


def open_session() -> Path:
    """Begin a test run and return its directory.

    Servers started by this process or its children are stopped by `close`, which also runs at exit.
    """
    _sweep()
    folder = Path(tempfile.mkdtemp(prefix=f"{PREFIX}{os.getpid()}-"))
    folder.chmod(0o711)
    os.environ[SESSION] = str(folder)
    atexit.register(close)
    return folder


def close() -> None:
    """Stop the run's servers and delete their files, if this process began the run."""
    folder = Path(os.environ.get(SESSION, ""))
    if folder.name.startswith(f"{PREFIX}{os.getpid()}-"):
        del os.environ[SESSION]
        _end(folder)


def _end(folder: Path) -> None:
    for data in folder.glob("*/data"):
        try:
            tools = binaries.probe_toolset(Path((data.parent / "binaries").read_text()))
        except NoClientTools:  # its checkout was deleted, along with the tools for stopping it
            _kill(data)
        else:
            _cluster(tools, data.parent).stop("immediate")
    shutil.rmtree(folder, ignore_errors=True)


def _kill(data: Path) -> None:
    with suppress(OSError, ValueError, IndexError):
        pid = int((data / "postmaster.pid").read_text().splitlines()[0])
        if os.readlink(f"/proc/{pid}/cwd") == str(data):
            os.kill(pid, signal.SIGQUIT)


def _session() -> Path:
    known = os.environ.get(SESSION)
    return Path(known) if known and Path(known).is_dir() else open_session()


def _sweep() -> None:
    """Stop the servers of runs whose process died without calling `close`."""
    for folder in Path(tempfile.gettempdir()).glob(f"{PREFIX}*"):
        with suppress(ValueError, OSError):
            if folder.stat().st_uid == os.geteuid() and not is_alive(int(folder.name.split("-")[2])):
                _end(folder)


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def _old_toolset(major: int) -> binaries.Toolset:
    """Install an old version in a separate directory, where pgbr does not find its client tools."""
    build = conda.ensure(cache() / "old", "postgresql", major)
    with suppress(FileExistsError):  # The build of version 12 does not depend on conda-forge's tzdata.
        (build.prefix / "share" / "zoneinfo").symlink_to("/usr/share/zoneinfo")
    return binaries.probe_toolset(build.bin)


def _server(tools: binaries.Toolset, folder: Path, *, shared: bool = False) -> TestServer:
    folder.mkdir(exist_ok=True)
    folder.chmod(0o711)
    with locked(folder / "lock"):
        (folder / "binaries").write_text(str(tools.bin))
        cluster = _cluster(tools, folder)
        fresh = not cluster.initialised
        if fresh:
            _from_template(cluster, tools)
        while not cluster.running():
            with suppress(PortTaken):
                cluster.start(free_port())
        server = TestServer(tools.major, cluster, tools.version)
        if fresh:
            _make_app(server)
        if fresh and shared:
            server.execute(sql.SQL("CREATE ROLE {}").format(sql.Identifier(READER)))
        return server


def _cluster(tools: binaries.Toolset, folder: Path) -> Cluster:
    data, run = folder / "data", folder / "run"
    return Cluster(tools.bin, data, run, account=server_account(), library_path=tools.library_path)


def _from_template(cluster: Cluster, tools: binaries.Toolset) -> None:
    """Copy a cached empty data directory, which is ten times faster than running initdb."""
    key = sha256(repr((tools.bin, tools.version, PASSWORDS, SETTINGS, cluster.account)).encode()).hexdigest()[
        :12
    ]
    folder = cache() / "templates" / f"{tools.label}-{key}"
    folder.mkdir(parents=True, exist_ok=True)
    for place in (folder.parent, folder):
        place.chmod(0o711)
    with locked(folder / "lock"):
        template = _cluster(tools, folder)
        if not template.initialised:
            template.init(SUPERUSER, PASSWORDS[SUPERUSER], settings=SETTINGS)
    shutil.copytree(template.data, cluster.data)
    if cluster.account is not None:
        chown_tree(cluster.data, cluster.account)


def _make_app(server: TestServer) -> None:
    for role, options in ((APP, "LOGIN"), (RESTORER, "LOGIN CREATEDB IN ROLE app")):
        statement = sql.SQL("CREATE ROLE {} WITH PASSWORD {} " + options)
        server.execute(statement.format(sql.Identifier(role), sql.Literal(cheap_verifier(PASSWORDS[role]))))
    server.execute(sql.SQL("ALTER ROLE postgres PASSWORD {}").format(cheap_verifier(PASSWORDS[SUPERUSER])))


@contextmanager
def locked(path: Path) -> Iterator[None]:
    with path.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
