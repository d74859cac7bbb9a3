"""Functions that use a name without its schema, which pgbr's empty search_path does not find."""

import re

import psycopg
import pytest

from jobs.runtime.interface import JobFailed
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.sources import SHOP
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.rows import on_14_and_18
from tests.jobs.repair.rows import shop as shop
from tests.servers import SUPERUSER

BODIES = {"sql": "SELECT padded($1)", "plpgsql": "BEGIN RETURN padded($1); END"}
FUNCTIONS = """
CREATE FUNCTION padded(bigint) RETURNS text IMMUTABLE LANGUAGE sql AS $$SELECT 'N' || $1::text$$;
CREATE FUNCTION "Code"(bigint) RETURNS text IMMUTABLE LANGUAGE {language} AS '{body}';
CREATE SEQUENCE numbers;
CREATE TABLE t (uid int PRIMARY KEY, n int, note text, {definition});
INSERT INTO t (uid, n) VALUES (1, 1), (2, 2)
"""
CHECK = """CHECK ("Code"(n) <> '')"""
GENERATED = 'code text GENERATED ALWAYS AS ("Code"(n)) STORED'
DEFAULT = """code text DEFAULT "Code"(nextval('numbers'))"""
INSERT = "INSERT INTO t (uid, n) VALUES (3, 3)"
DELETE = "DELETE FROM t WHERE uid = 2"
EVENT_TRIGGER = """
CREATE SCHEMA audit; GRANT USAGE ON SCHEMA audit TO PUBLIC;
CREATE TABLE audit.commands (tag text); GRANT INSERT ON audit.commands TO PUBLIC;
CREATE FUNCTION record_command() RETURNS event_trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO commands VALUES (tg_tag); END';
CREATE EVENT TRIGGER record ON ddl_command_end EXECUTE FUNCTION record_command()
"""


def create(shop, definition, language="sql"):
    shop.run(FUNCTIONS.format(definition=definition, language=language, body=BODIES[language]))


def advised_statements(action):
    with pytest.raises(JobFailed, match="also affects the application's calls") as failed:
        action()
    return " ".join(re.findall(r"ALTER FUNCTION .*?, pg_temp;", str(failed.value)))


@pytest.mark.parametrize("language", BODIES)
@pytest.mark.parametrize(
    ("definition", "mistake"),
    [
        (CHECK, INSERT),
        (GENERATED, INSERT),
        (f"{GENERATED} NOT NULL UNIQUE", INSERT),
        (f"{GENERATED} NOT NULL UNIQUE", "UPDATE t SET note = 'wrong'"),
        (DEFAULT, "UPDATE t SET note = 'wrong'"),
        (DEFAULT, DELETE),
    ],
    ids=["check", "generated", "unique generated", "generated from another column", "default", "insert"],
)
def test_a_function_that_the_repair_does_not_need_is_not_called(shop, definition, mistake, language):
    create(shop, definition, language)
    before = shop.state()
    changes = shop.mistake(mistake)
    shop.preview(changes)
    shop.repair(changes)
    assert shop.state() == before


@on_14_and_18
@pytest.mark.parametrize("language", BODIES)
@pytest.mark.parametrize("definition", [CHECK, GENERATED, DEFAULT], ids=["check", "generated", "default"])
def test_the_advised_statement_lets_the_repair_succeed(shop, definition, language):
    create(shop, definition, language)
    before = shop.state()
    changes = shop.mistake(f"{DELETE}; SELECT setval('numbers', 1)")

    statements = advised_statements(lambda: shop.preview(changes))
    assert statements == 'ALTER FUNCTION public."Code"(bigint) SET search_path = public, pg_temp;'
    shop.run(statements)
    shop.repair(changes)
    assert shop.state() == before


def test_undo_gives_the_same_advice(shop):
    create(shop, CHECK)
    changes = shop.mistake(INSERT)
    damaged = shop.state()
    shop.repair(changes)
    shop.run(advised_statements(shop.reverse))
    shop.reverse()
    assert shop.state() == damaged


@on_14_and_18
def test_an_event_trigger_keeps_firing_after_its_function_gets_a_path(shop):
    create(shop, "more int")
    before = shop.state()["t"]
    changes = shop.mistake(DELETE)
    shop.run(EVENT_TRIGGER, SUPERUSER)

    shop.run(advised_statements(lambda: shop.repair(changes)), SUPERUSER)
    shop.repair(changes)
    assert shop.state()["t"] == before
    assert "CREATE TABLE" in shop.ask("SELECT tag FROM audit.commands")


@pytest.mark.slow
def test_a_revert_job_prints_the_advice_for_an_event_trigger(repairs):
    streamed = repairs.start("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    mistake = streamed.commit("DELETE FROM t")
    with psycopg.connect(streamed.source.superuser_url(SHOP), autocommit=True) as superuser:
        superuser.execute(EVENT_TRIGGER)
        failed = repairs.attempt(*each(mistake))
        superuser.execute(failed.error.split("`")[1])
    repairs.repair(*each(mistake))
    assert streamed.run("TABLE t") == [1]


def test_the_advised_path_keeps_the_order_of_the_databases_path(shop):
    create(shop, CHECK)
    changes = shop.mistake(DELETE)
    shop.run(f"""CREATE SCHEMA "Own"; CREATE SCHEMA other;
        CREATE FUNCTION "Own".padded(bigint) RETURNS text LANGUAGE sql AS $$SELECT 'own'$$;
        CREATE FUNCTION other.padded(bigint) RETURNS text LANGUAGE sql AS $$SELECT 'other'$$;
        ALTER DATABASE {shop.name} SET search_path = "Own", public""")
    statements = advised_statements(lambda: shop.repair(changes))
    shop.run(statements)
    assert shop.ask('SELECT "Code"(1)') == ["own"]
    assert "other" not in statements


def test_the_advised_path_has_the_schemas_of_the_functions_owner(shop):
    create(shop, CHECK)
    before = shop.state()
    changes = shop.mistake(DELETE)
    shop.run(
        f"""CREATE SCHEMA "One"; CREATE SCHEMA two; GRANT USAGE ON SCHEMA "One", two TO PUBLIC;
        CREATE FUNCTION two.prefix() RETURNS text LANGUAGE sql RETURN 'N';
        ALTER FUNCTION padded SET SCHEMA "One";
        ALTER ROLE CURRENT_USER IN DATABASE {shop.name} SET search_path = "One", two, public;
        SET search_path = "One", two, public; ALTER FUNCTION "Code" OWNER TO CURRENT_USER;
        CREATE OR REPLACE FUNCTION padded(bigint) RETURNS text LANGUAGE sql AS 'SELECT prefix()'""",
        SUPERUSER,
    )
    shop.run(advised_statements(lambda: shop.repair(changes)), SUPERUSER)
    shop.repair(changes)
    assert shop.state() == before


def test_a_function_with_its_own_path_gets_no_advice(shop):
    create(shop, CHECK)
    changes = shop.mistake(DELETE)
    shop.run('ALTER FUNCTION "Code" SET search_path = elsewhere')
    with pytest.raises(JobFailed, match=r"function padded\(bigint\) does not exist\.$"):
        shop.repair(changes)
