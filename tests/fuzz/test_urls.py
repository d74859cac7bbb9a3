"""Connection URLs mean to us what they mean to libpq, on the way in, to a child and back; the secret
shows nowhere.
"""

from __future__ import annotations

import shlex
import socket
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest
from hypothesis import assume, example, given
from hypothesis import strategies as st
from psycopg import pq, sql
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from jobs.pgtools.connection import url
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pgtools.connection.user_input import read_connection
from jobs.pgtools.errors import InvalidConninfo
from jobs.pgtools.mask import MASK, mask_secrets
from jobs.pgtools.programs import binaries
from tests import servers
from tests.fuzz.profile import LONG, examples
from tests.fuzz.strategies import anything, encoded, texts

MAJORS = [14, 15, 16, 17, 18] if LONG else [17]
SECRET = "S3cr\u00e9t"
KEYWORDS = [option.keyword.decode() for option in pq.Conninfo.get_defaults()]
sound_part = encoded(texts.filter(bool)).map(lambda pair: pair[1].replace("%09", "%20"))
part = sound_part | st.sampled_from(["", "u", "app", "%00", "%ff", "%4", "a@b", "\0", "\ud800"])
sound_hosts = st.sampled_from(
    [
        "h",
        "db.example.org",
        "127.0.0.1",
        "[::1]",
        "[2001:db8::7]",
        "[fe80::1%25eth0]",
        "b\u00fccher.example",
        "-h",
    ]
)
sockets = st.sampled_from(["%2Ftmp", "%2Frun%2Fa b", "@abstract"])
hosts = sound_hosts | sockets | st.sampled_from(["", "h h", "[::1", "a%2Cb", "host=x"])
sound_ports = st.sampled_from(["", ":5432", ":1", ":65535", ":05432"])
ports = sound_ports | st.sampled_from([":65536", ":0", ":", ":-1", ": 5", ":x", ":" + "9" * 5000])
SOUND = [
    "sslmode=require", "sslmode=disable", "connect_timeout=7", "keepalives=0", "keepalives_idle=9",
    "sslsni=0",
    "target_session_attrs=any", "application_name=x", "options=-c%20work_mem%3D1MB", "channel_binding=prefer",
    "load_balance_hosts=random", "hostaddr=127.0.0.1", "password=%26%3D",
    "ssl_min_protocol_version=TLSv1.2", "port=",
]  # fmt: skip
sound_options = st.lists(st.sampled_from(SOUND), max_size=3)
values = st.sampled_from(["", "require", "verify-full", "system", "prefer", "1", "0", "-1", "/tmp", "any"])
names = st.sampled_from([*KEYWORDS, "ssl", "schema", "pgbouncer"]) | part
options = st.lists(st.tuples(names, values | part | anything).map("=".join), max_size=3)


@st.composite
def sound_urls(draw: st.DrawFn, trusted: bool = True) -> str:
    login = draw(st.tuples(sound_part, sound_part).map(":".join) | sound_part)
    listed = draw(st.lists(st.tuples(sound_hosts | sockets if trusted else sound_hosts,
    sound_ports).map("".join),
                           min_size=1, max_size=3))  # fmt: skip
    query = draw(sound_options)
    name = draw(st.just("") | sound_part.map(lambda name: "/" + name))
    return f"postgresql://{login}@{','.join(listed)}{name}" + ("?" + "&".join(query) if query else "")


@st.composite
def urls(draw: st.DrawFn) -> str:
    """Most have what none may have."""
    login = draw(st.none() | part | st.tuples(part, part).map(":".join))
    listed = draw(st.lists(st.tuples(hosts, ports).map("".join), min_size=1, max_size=3))
    query = draw(options)
    return (
        draw(st.sampled_from(["postgresql://"] * 4 + ["postgres://", " postgres://", "postgresql:/",
        "host="]))
        + ("" if login is None else login + "@") + ",".join(listed)
        + draw(st.just("") | part.map(lambda name: "/" + name)) + ("?" + "&".join(query) if query else "")
    )  # fmt: skip


@examples(150)
@given(urls() | sound_urls() | anything.map(lambda text: "postgresql://" + text), st.booleans())
@example("postgresql://u@h:" + "9" * 5000 + "/d", True)
@example("postgresql://u:%ff@h/d", True)
@example("postgresql://u@h/d\0x", True)
@example("postgresql://u:\ud800@h/d", False)
def test_what_is_accepted_means_the_same_to_libpq_and_what_libpq_refuses_is_refused(
    text: str, trusted: bool
) -> None:
    try:
        ours = url.parse_url(text, trusted=trusted)
    except InvalidConninfo as error:
        assert str(error)  # noqa: PT017
        assert error.__cause__ is None  # noqa: PT017
        return
    theirs = conninfo_to_dict(text.strip())
    for option in pq.Conninfo.parse(text.strip().encode()):
        if option.val is not None:
            assert theirs[option.keyword.decode()] == option.val.decode()
    expected = {
        key: value
        for key, value in theirs.items()
        if value not in (None, "") and key not in url.IGNORED_OPTIONS
    }
    expected.setdefault("dbname", expected["user"])
    if not trusted and expected.get("gssencmode") == "prefer":
        del expected["gssencmode"]
    assert ours == expected


@examples(60)
@given(sound_urls(), st.just(True))
@example("postgresql://u@%2Ftmp:1/d", True)
@example("postgresql://u@%2Ftmp:5433,[::1]/d", True)
def test_a_url_that_is_kept_is_read_back_as_it_was(text: str, trusted: bool) -> None:
    first = _accepted(text, trusted)
    again = Conninfo.parse(first.url(), trusted=trusted)
    assert (again.user, again.dbname, again.password) == (first.user, first.dbname, first.password)
    assert (again.server, again.host_label) == (first.server, first.host_label)
    assert dict(again.options) == dict(first.options)
    assert Conninfo.parse(again.url(), trusted=trusted) == again
    assert _accepted(first.masked().replace(MASK, "x"), trusted).server == first.server


@examples(60)
@given(sound_urls(), encoded(texts.map(lambda text: text + SECRET)), encoded(texts))
def test_the_password_is_in_no_printed_form(
    text: str, password: tuple[str, str], name: tuple[str, str]
) -> None:
    scheme, slashes, rest = text.partition("://")
    whole = f"{scheme}{slashes}{name[1]}:{password[1]}@{rest.rpartition('@')[2]}"
    try:
        parsed = Conninfo.parse(whole, trusted=True)
    except InvalidConninfo as error:
        shown = str(error)
    else:
        assume(parsed.password == password[0])
        shown = f"{parsed!r} {parsed} {parsed.masked()} {parsed.host_label} {parsed.server}"
        said = f"FATAL: {parsed.password}: {whole} {parsed.url()}\n{parsed.password}"
        shown += mask_secrets(said, parsed.secrets)
    assert "S3cr" not in shown


@examples(40)
@given(sound_urls(), st.just(True))
def test_a_child_gets_what_the_url_says_and_nothing_else(text: str, trusted: bool) -> None:
    """libpq reads the environment that is made for a child as it reads the URL."""
    parsed = _accepted(text, trusted)
    with tempfile.TemporaryDirectory() as folder:
        environment = parsed.environment(Path(folder), "pgbr/fuzz")
        assert not any(parsed.password and parsed.password in value for value in _unlike(parsed, environment))
        read = {
            option.keyword.decode(): environment[option.envvar.decode()]
            for option in pq.Conninfo.get_defaults()
            if option.envvar and option.envvar.decode() in environment
        }  # fmt: skip
        service = (Path(folder) / "service.conf").read_text()
        given = {"host": parsed.host, "port": parsed.port, "user": parsed.user, "dbname": parsed.dbname}
        for key, value in {**given, **parsed.options}.items():
            if value and key not in ("password", "passfile"):
                assert read.get(key) == value or f"\n{key}={value}\n" in service
        for value in environment.values():
            assert "\0" not in value
        assert _modes(Path(folder)) <= {0o600}


FRAGMENTS = [
    "psql ", "pg_dump ", "-h ", "-d", "--set=", "PGPASSWORD=", "URL=", "host=", "Host=", "user=u", "ssl=",
    "h", "postgres://", "u:p@", "?", "&", ";", " ", "'", '"', "{", "}", "\\", "\u201c", "\u201d",
    "\n", "%", ",", ":1",
]  # fmt: skip


@examples(150)
@given(urls() | anything | st.lists(st.sampled_from(FRAGMENTS), max_size=12).map("".join))
def test_any_pasted_text_is_read_or_refused_in_words(text: str) -> None:
    with suppress(InvalidConninfo):
        Conninfo.parse(read_connection(text).url)


@examples(60)
@given(sound_urls())
def test_a_pasted_url_keeps_its_meaning(text: str) -> None:
    expected = _accepted(text, True)
    try:
        pasted = read_connection(text).url
    except InvalidConninfo:
        assume(False)
    assert Conninfo.parse(pasted, trusted=True) == expected


@examples(100)
@given(st.text("ab ;=#@/%&?'\"\\{}$\u00e9", min_size=1, max_size=8).map(lambda text: f"{text}x"))
@example(" \\ x")
def test_a_password_is_the_same_in_every_format(password: str) -> None:
    keywords = make_conninfo(host="h", password=password, user="u")
    for text in (
        keywords,
        f"psql {shlex.quote(keywords)}",
        f"PGPASSWORD={shlex.quote(password)} psql -h h -U u",
        'Host=h;Password="{}";Username=u'.format(password.replace('"', '""')),
        "Server=h;Pwd={" + password.replace("}", "}}") + "};Uid=u",
    ):
        assert Conninfo.parse(read_connection(text).url).password == password, text


def _accepted(text: str, trusted: bool) -> Conninfo:
    try:
        return Conninfo.parse(text, trusted=trusted)
    except InvalidConninfo:
        assume(False)
        raise


def _unlike(parsed: Conninfo, environment: dict[str, str]) -> list[str]:
    """The values in which a password that is long enough to be none of their words may not be."""
    said = f"{parsed.host} {parsed.port} {parsed.user} {parsed.dbname} {parsed.options.values()}"
    return [] if len(parsed.password) < 6 or parsed.password in said else list(environment.values())


def _modes(folder: Path) -> set[int]:
    return {path.stat().st_mode & 0o777 for path in folder.iterdir()}


class Role:
    """A login on a server whose password is set anew for each example; libpq asks for it by SCRAM."""

    def __init__(self, server: servers.TestServer) -> None:
        self.server = server
        self.name = f"fuzz:\\ {uuid.uuid4().hex[:8]}"
        self.session = psycopg.connect(server.superuser_url(), autocommit=True)
        self.session.execute(sql.SQL("CREATE ROLE {} LOGIN").format(sql.Identifier(self.name)))

    def has(self, password: str) -> None:
        statement = sql.SQL("ALTER ROLE {} PASSWORD {}")
        self.session.execute(statement.format(sql.Identifier(self.name), sql.Literal(password)))

    def close(self) -> None:
        self.session.execute(sql.SQL("DROP ROLE {}").format(sql.Identifier(self.name)))
        self.session.close()


@pytest.fixture(scope="module")
def role() -> Iterator[Role]:
    role = Role(servers.get(17))
    yield role
    role.close()


@examples(5)
@given(
    st.text(
        st.characters(codec="utf-8", exclude_categories=["Cc"]) | st.sampled_from(":\\#*'\" "),
        min_size=1,
        max_size=300,
    ),
    st.sampled_from(MAJORS),
)
@example(":\\:\\\\#*:*", 17)
@example(" \\", 17)
@example("#\u00fc\u4e2d\U0001f600", 17)
def test_psql_logs_in_with_the_password_file_that_it_is_given(role: Role, password: str, major: int) -> None:
    role.has(password)
    address = role.server.url("postgres", role.name, password).replace(
        "127.0.0.1", f"127.0.0.1:{_closed()},127.0.0.1"
    )
    toolset = binaries.install_toolset(major, servers.cache())
    with tempfile.TemporaryDirectory() as folder:
        environment = Conninfo.parse(address).environment(Path(folder), "pgbr/fuzz") | toolset.environment()
        argv = [str(toolset.tool("psql")), "-X", "-w", "-A", "-t", "-c", "SELECT current_user"]
        done = subprocess.run(argv, env=environment, cwd=folder, capture_output=True, check=False)
    assert (done.stdout.decode().strip(), done.returncode) == (role.name, 0), done.stderr


def _closed() -> int:
    """A port on which nothing listens: the first host of the list fails."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port: int = taken.getsockname()[1]
        return port
