"""Source servers with randomly drawn settings. A draw depends only on its seed."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from psycopg import sql

from pgbr.postgres.servers import locales
from pgbr.postgres.servers.cluster import Cluster, PortTaken
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import chown_tree, server_account
from tests import debian, servers
from tests.jobs.pitr import sources

LOCALES = ("C.UTF-8", "en_US.UTF-8", "es_AR.UTF-8", "de_DE.UTF-8", "en_GB.UTF-8", "ja_JP.UTF-8")
SEGMENT_MEGABYTES = (1, 1, 2, 4, 8, 16, 16, 16, 32, 64, 64, 128)
# conda-forge builds 14 to 16 without lz4 and zstd, so such a source on 15 runs Debian's programs.
DEBIAN_MAJOR = 15
NEEDS_LIBRARY = ("lz4", "zstd")
SERVER_SETTINGS = {
    "max_connections": ("30", "300"),
    "max_locks_per_transaction": ("10", "512"),
    "max_prepared_transactions": ("5", "250"),
    "max_replication_slots": ("4", "40"),
    "max_wal_senders": ("5", "30"),
    "max_worker_processes": ("0", "40"),
    "track_commit_timestamp": ("on",),
    "wal_level": ("logical",),
    "wal_log_hints": ("on",),
}
SESSION_SETTINGS = {
    "DateStyle": ("SQL, DMY", "German", "Postgres, MDY", "ISO, YMD"),
    "IntervalStyle": ("sql_standard", "iso_8601", "postgres_verbose"),
    "TimeZone": ("Europe/Amsterdam", "Asia/Kolkata", "Australia/Sydney", "America/St_Johns"),
    "array_nulls": ("off",),
    "bytea_output": ("escape",),
    "client_encoding": ("LATIN1", "SJIS"),
    "default_transaction_isolation": ("repeatable read", "serializable"),
    "extra_float_digits": ("-15", "0", "3"),
    "quote_all_identifiers": ("on",),
    "standard_conforming_strings": ("off",),
    "statement_timeout": ("1min",),
    "timezone_abbreviations": ("Australia", "India"),
    "work_mem": ("64kB",),
    "xmloption": ("document",),
}


@dataclass(frozen=True)
class Draw:
    """`locale` is initdb's. Without `worker_has_build`, pgbr can use only the programs that it downloads."""

    major: int
    locale: str
    segment_megabytes: int
    checksums: bool
    compression: str
    worker_has_build: bool
    database_locale: str
    server: dict[str, str]
    database: dict[str, str]
    role: dict[str, str]

    @property
    def is_debian(self) -> bool:
        return self.major == DEBIAN_MAJOR and self.compression in NEEDS_LIBRARY

    @property
    def lacks_feature(self) -> bool:
        return self.is_debian and not self.worker_has_build

    @property
    def locales(self) -> list[str]:
        monetary = (level.get("lc_monetary", "C") for level in (self.database, self.role))
        return [self.locale, self.database_locale, *monetary]


def draw(seed: int) -> Draw:
    chance = random.Random(seed)  # noqa: S311

    def some(choices: dict[str, tuple[str, ...]], share: float) -> dict[str, str]:
        drawn = {name: chance.choice(values) for name, values in choices.items() if chance.random() < share}
        if major >= 19:
            drawn.pop("standard_conforming_strings", None)  # It cannot be turned off.
        return drawn

    major, locale = chance.choice(servers.MAJORS), chance.choice(LOCALES)
    if servers.TEST_MAJOR:
        major = servers.TEST_MAJOR
    overrides = SESSION_SETTINGS | {"lc_monetary": LOCALES}
    return Draw(
        major=major,
        locale=locale,
        segment_megabytes=chance.choice(SEGMENT_MEGABYTES),
        checksums=chance.random() < 0.5,
        compression=chance.choice(("off", "on", *(() if major in (14, 16) else NEEDS_LIBRARY))),
        worker_has_build=chance.random() < 0.5,
        database_locale=chance.choice((locale, locale, chance.choice(LOCALES))),
        server=some(SERVER_SETTINGS, 0.4) | some(SESSION_SETTINGS, 0.25),
        database=some(overrides, 0.35),
        role=some(overrides, 0.35),
    )


@contextmanager
def started(drawn: Draw) -> Iterator[servers.TestServer]:
    """Run a new server with the draw's server-wide settings."""
    with ExitStack() as stack:
        if drawn.is_debian:
            package = f"postgresql-{DEBIAN_MAJOR}"
            other = stack.enter_context(
                debian.debian_server(f"usr/lib/postgresql/{DEBIAN_MAJOR}", package, {})
            )
            programs = other.cluster.tools.bin
        else:
            programs = servers.toolset(drawn.major).bin
        cluster = _initialize(drawn, programs)
        while not cluster.running():
            with suppress(PortTaken):
                cluster.start(free_port())
        server = servers.TestServer(drawn.major, cluster, (drawn.major, 0))
        stack.callback(servers.discard, server)
        servers._make_app(server)
        server.execute(sql.SQL("ALTER ROLE app REPLICATION CREATEDB"))
        if not drawn.lacks_feature:
            stack.enter_context(sources._programs_of(server))
        yield server


def apply_overrides(drawn: Draw, server: servers.TestServer) -> None:
    """Create the database "shop" again, and give it and its owner their settings."""
    server.drop_database(sources.SHOP)
    create = sql.SQL("CREATE DATABASE shop OWNER app TEMPLATE template0 LOCALE {}")
    server.execute(create.format(drawn.database_locale))
    for subject, values in (("DATABASE shop", drawn.database), ("ROLE app", drawn.role)):
        for name, value in values.items():
            server.execute(sql.SQL(f"ALTER {subject} SET {name} = '{value}'"))


def _initialize(drawn: Draw, programs: Path) -> Cluster:
    folder, account = Path(tempfile.mkdtemp(prefix="drawn-", dir=servers._session())), server_account()
    (folder / "binaries").write_text(str(programs))
    (folder / "password").write_text(servers.PASSWORDS[servers.SUPERUSER])
    built = folder / "locales"
    assert not locales.provide(drawn.locales, built, servers.cache() / "locales"), (
        "Install the package locales."
    )
    if account is not None:
        chown_tree(folder, account)
    cluster = Cluster(
        programs,
        folder / "data",
        folder / "run",
        account=account,
        locale_path=built if built.exists() else None,
    )
    options = [f"--locale={drawn.locale}", "--lc-messages=C", f"--wal-segsize={drawn.segment_megabytes}"]
    options += ["--data-checksums"] if drawn.checksums else ["--no-data-checksums"] * (drawn.major >= 18)
    options += [f"--username={servers.SUPERUSER}", f"--pwfile={folder / 'password'}", "--auth=scram-sha-256"]
    result = cluster.tools.run("initdb", "--no-sync", "-EUTF8", *options, str(cluster.data), account=account)
    assert result.returncode == 0, result.stderr
    settings = (
        servers.SETTINGS | sources.SETTINGS | {"wal_keep_size": "1GB", "autovacuum": "off", "jit": "off"}
    )
    settings |= drawn.server | {"wal_compression": drawn.compression}
    with (cluster.data / "postgresql.conf").open("a") as file:
        file.writelines(f"{name} = '{value}'\n" for name, value in settings.items())
    return cluster
