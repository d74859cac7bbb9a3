"""A repair from a backup returns the same binary values, whatever formats and encodings are in use."""

from dataclasses import replace

import pytest

from tests import add_ons, exact_values, servers
from tests.exact_values import binary_values, session_at
from tests.jobs.repair.backups import failure, repair, warned
from tests.jobs.restore.tables.conftest import Live
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

pytestmark = pytest.mark.slow

GERMAN = "de_DE.UTF-8"


def backed_up(restores, call, server, name, flags=None):
    database = restores.backups.register(server.url(name))
    return Live(restores, call, server, name, database, restores.backups.of(database, flags or {}))


@pytest.mark.parametrize("flags", [{}, {"inserts": True}], ids=["copy", "inserts"])
def test_every_type_returns_exactly_and_unchanged_rows_compare_as_equal(make_live, flags):
    live = make_live("SELECT 1")
    url = live.server.url(live.name)
    exact_values.create_table(url)
    exact_values.add_rows(url, 0)
    if flags:  # pg_dump itself writes a negative zero as the integer -0 in an INSERT statement.
        floats = """SELECT attname FROM pg_attribute
            WHERE attrelid = 'public.kinds'::regclass AND atttypid IN (700, 701)"""
        for column in live.ask(floats):
            live.run(f"UPDATE public.kinds SET {column} = 0 WHERE {column} = 0")
    live = replace(live, backup=live.restores.backups.of(live.database, flags))
    expected = binary_values(url)
    live.run(f"""DELETE FROM public.kinds WHERE id < 10;
        ALTER DATABASE "{live.name}" SET TimeZone = 'Australia/Sydney';
        ALTER DATABASE "{live.name}" SET DateStyle = 'SQL, DMY'""")

    row = repair(live, "--table=kinds")

    assert binary_values(url) == expected
    assert "other values" not in warned(row)
    assert "not compared" not in warned(row)


def test_money_is_read_in_the_format_of_the_backup(restores, call):
    with add_ons.private_server(17, locales=[GERMAN]) as server:
        url = server.create_database("euros")
        with session_at(url) as session:
            for table in ("prices", "costs"):
                session.execute(f"""CREATE TABLE {table} (id int PRIMARY KEY, price money DEFAULT '1.50');
                    INSERT INTO {table} VALUES (1, '19.99'), (2, '-1234567.89')""")
            session.execute(f"ALTER DATABASE euros SET lc_monetary = '{GERMAN}'")
        expected = binary_values(url, "prices")
        live = backed_up(restores, call, server, "euros")
        live.run("DELETE FROM prices; DELETE FROM costs")

        repair(live, "--table", "prices", "costs")
        assert binary_values(url, "prices") == binary_values(url, "costs") == expected
        live.run("ALTER TABLE prices DROP price")
        row = repair(live, "--table=prices", "--column=price")

        assert binary_values(url, "prices") == expected
        assert "not restored with the column: the default of price" in warned(row)


@pytest.mark.parametrize("encoding", ["LATIN1", "SQL_ASCII"])
def test_text_keeps_its_bytes_in_a_database_that_is_not_utf8(restores, call, encoding):
    server, name = servers.get(17), restores.name()
    restores.made.append((server, name))
    with session_at(server.superuser_url()) as session:
        session.execute(
            f"""CREATE DATABASE "{name}" OWNER app ENCODING {encoding} LOCALE 'C' TEMPLATE template0"""
        )
    with session_at(server.url(name)) as session:
        session.execute(
            r"CREATE TABLE t (id int PRIMARY KEY, word text); INSERT INTO t VALUES (1, E'\xe4'), (2, E'\xf6')"
        )
    live = backed_up(restores, call, server, name)
    live.run("DELETE FROM t WHERE id = 1")

    repair(live, "--table=t", "--where=id=1", "--where=id=2")

    assert live.ask("SELECT ascii(word) FROM t ORDER BY id") == [0xE4, 0xF6]


def test_period_selects_by_an_enum_of_which_a_label_was_renamed(make_live):
    live = make_live("""CREATE TYPE state AS ENUM ('draft', 'done', 'old');
        CREATE TABLE docs (id int PRIMARY KEY, title text, state state);
        INSERT INTO docs VALUES (1, 'a', 'draft'), (2, 'b', 'done'), (3, 'c', 'old')""")
    live.run("ALTER TYPE state RENAME VALUE 'old' TO 'archived'")
    options = ["--table=docs", "--column=title", "--until=now"]
    for condition in ("--where=state=draft", "--where=state = draft", "--where-new=state!=done"):
        live.run("UPDATE docs SET title = '' WHERE id < 3")
        repair(live, *options, condition)
        assert live.ask("SELECT title FROM docs ORDER BY id") == ["a", "", "c"], condition
    assert 'the column "state" of public.docs' in failure(live, *options, "--where=state<done").error


def test_condition_reads_money_in_the_format_of_the_server(restores, call):
    with add_ons.private_server(17, locales=[GERMAN]) as server:
        with session_at(server.create_database("euros")) as session:
            session.execute("""CREATE TABLE prices (id int PRIMARY KEY, name text, price money);
                INSERT INTO prices VALUES (1, 'a', '19.99'), (2, 'a', '1999')""")
        live = backed_up(restores, call, server, "euros")
        live.run(f"ALTER DATABASE euros SET lc_monetary = '{GERMAN}'")
        for options in ([], ["--until=now"], ["--until=now", "--where=name = a"]):
            live.run("DELETE FROM prices")
            repair(live, "--table=prices", "--where=price=19,99", *options)
            assert live.ask("SELECT id || ':' || price::numeric FROM prices") == ["1:19.99"], options
