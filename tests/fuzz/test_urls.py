"""pgbr reads connection URLs as libpq does, also after storing them or passing them to a child. The password
is never shown.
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

from pgbr.postgres.client.connection import url
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.user_input import read_connection
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.postgres.client.mask import MASK, mask_secrets
from tests import servers
from tests.fuzz.profile import LONG, examples
from tests.fuzz.strategies import anything, encoded, texts

MAJORS = [14, 15, 16, 17, 18] if LONG else [17]
SECRET = "S3cr\u00e9t"
KEYWORDS = [option.keyword.decode() for option in pq.Conninfo.get_defaults()]
valid_part = encoded(texts.filter(bool)).map(lambda pair: pair[1].replace("%09", "%20"))
part = valid_part | st.sampled_from(["", "u", "app", "%00", "%ff", "%4", "a@b", "\0", "\ud800"])
valid_hosts = st.sampled_from(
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
hosts = valid_hosts | sockets | st.sampled_from(["", "h h", "[::1", "a%2Cb", "host=x"])
valid_ports = st.sampled_from(["", ":5432", ":1", ":65535", ":05432"])
ports = valid_ports | st.sampled_from([":65536", ":0", ":", ":-1", ": 5", ":x", ":" + "9" * 5000])
VALID_OPTIONS = [
    "sslmode=require", "sslmode=disable", "connect_timeout=7", "keepalives=0", "keepalives_idle=9",
    "sslsni=0",
    "target_session_attrs=any", "application_name=x", "options=-c%20work_mem%3D1MB", "channel_binding=prefer",
    "load_balance_hosts=random", "hostaddr=127.0.0.1", "password=%26%3D",
    "ssl_min_protocol_version=TLSv1.2", "port=",
]  # fmt: skip
valid_options = st.lists(st.sampled_from(VALID_OPTIONS), max_size=3)
values = st.sampled_from(["", "require", "verify-full", "system", "prefer", "1", "0", "-1", "/tmp", "any"])
names = st.sampled_from([*KEYWORDS, "ssl", "schema", "pgbouncer"]) | part
options = st.lists(st.tuples(names, values | part | anything).map("=".join), max_size=3)


@st.composite
def valid_urls(draw: st.DrawFn, trusted: bool = True) -> str:
    login = draw(st.tuples(valid_part, valid_part).map(":".join) | valid_part)
    listed = draw(st.lists(st.tuples(valid_hosts | sockets if trusted else valid_hosts,
    valid_ports).map("".join),
                           min_size=1, max_size=3))  # fmt: skip
    query = draw(valid_options)
    name = draw(st.just("") | valid_part.map(lambda name: "/" + name))
    return f"postgresql://{login}@{','.join(listed)}{name}" + ("?" + "&".join(query) if query else "")


@st.composite
def urls(draw: st.DrawFn) -> str:
    """Draw a URL that is usually invalid."""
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
@given(urls() | valid_urls() | anything.map(lambda text: "postgresql://" + text), st.booleans())
@example("postgresql://u@h:" + "9" * 5000 + "/d", True)
@example("postgresql://u:%ff@h/d", True)
@example("postgresql://u@h/d\0x", True)
@example("postgresql://u:\ud800@h/d", False)
def test_every_url_that_pgbr_accepts_is_parsed_identically_by_libpq(text: str, trusted: bool) -> None:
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
@given(valid_urls(), st.just(True))
@example("postgresql://u@%2Ftmp:1/d", True)
@example("postgresql://u@%2Ftmp:5433,[::1]/d", True)
def test_connection_url_round_trips_through_its_stored_form(text: str, trusted: bool) -> None:
    first = _accepted(text, trusted)
    again = Conninfo.parse(first.url(), trusted=trusted)
    assert (again.user, again.dbname, again.password) == (first.user, first.dbname, first.password)
    assert (again.server, again.host_label) == (first.server, first.host_label)
    assert dict(again.options) == dict(first.options)
    assert Conninfo.parse(again.url(), trusted=trusted) == again
    assert _accepted(first.masked().replace(MASK, "x"), trusted).server == first.server


@examples(60)
@given(valid_urls(), encoded(texts.map(lambda text: text + SECRET)), encoded(texts))
def test_url_password_appears_in_no_repr_label_error_or_masked_text(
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
@given(valid_urls(), st.just(True))
def test_client_tool_environment_has_the_urls_parameters_but_not_its_password(
    text: str, trusted: bool
) -> None:
    """libpq reads the environment that is made for a child as it reads the URL."""
    parsed = _accepted(text, trusted)
    with tempfile.TemporaryDirectory() as folder:
        environment = parsed.environment(Path(folder), "pgbr/fuzz")
        assert not any(
            parsed.password and parsed.password in value
            for value in _values_to_search_for_password(parsed, environment)
        )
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
def test_any_pasted_connection_text_is_parsed_or_raises_invalid_conninfo(text: str) -> None:
    with suppress(InvalidConninfo):
        Conninfo.parse(read_connection(text).url)


@examples(60)
@given(valid_urls())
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
def test_password_is_parsed_identically_from_every_connection_string_format(password: str) -> None:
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


def _values_to_search_for_password(parsed: Conninfo, environment: dict[str, str]) -> list[str]:
    """Return the environment's values, or none if the password could match one by coincidence."""
    said = f"{parsed.host} {parsed.port} {parsed.user} {parsed.dbname} {parsed.options.values()}"
    return [] if len(parsed.password) < 6 or parsed.password in said else list(environment.values())


def _modes(folder: Path) -> set[int]:
    return {path.stat().st_mode & 0o777 for path in folder.iterdir()}


class Role:
    """A role with SCRAM authentication whose password is changed for each example."""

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
        "127.0.0.1", f"127.0.0.1:{_closed_port()},127.0.0.1"
    )
    toolset = servers.toolset(major)
    with tempfile.TemporaryDirectory() as folder:
        environment = Conninfo.parse(address).environment(Path(folder), "pgbr/fuzz") | toolset.environment()
        argv = [str(toolset.tool("psql")), "-X", "-w", "-A", "-t", "-c", "SELECT current_user"]
        done = subprocess.run(argv, env=environment, cwd=folder, capture_output=True, check=False)
    assert (done.stdout.decode().strip(), done.returncode) == (role.name, 0), done.stderr


def _closed_port() -> int:
    """A port on which nothing listens: the first host of the list fails."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port: int = taken.getsockname()[1]
        return port
