"""Triggers and rules leave no real values in the target, or the refresh fails and names them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests import servers
from tests.jobs.restore.conftest import completed
from tests.schedules.refresh.conftest import Site
from tests.setups.judges import Place

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

TABLES = """
CREATE SCHEMA app;
SET search_path = app;
CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, derived text, search tsvector, edits int DEFAULT 0,
    updated_at timestamptz);
CREATE TABLE log (entry text);
CREATE TABLE orders (user_id int REFERENCES users ON DELETE CASCADE, recipient text);
CREATE TABLE logins (email text REFERENCES users (email) ON UPDATE CASCADE ON DELETE CASCADE);
"""
USERS = "INSERT INTO users (id, email) VALUES (1, 'hidden1'), (2, 'hidden2');"
ROWS = f"{USERS} INSERT INTO orders VALUES (1), (2); INSERT INTO logins SELECT email FROM users;"
UPDATE = "UPDATE app.users SET email = 'user' || id;"
DELETE = "DELETE FROM app.users WHERE id = 2;"
LOG_NEW = "INSERT INTO app.log VALUES (NEW::text); RETURN NULL;"
LOG_OLD = "INSERT INTO app.log VALUES (OLD::text); RETURN NULL;"


def trigger(when: str, body: str, name: str = "copier", table: str = "users", kind: str = "") -> str:
    each = "" if "FOR EACH" in when else "FOR EACH ROW"
    timing, _, rest = when.partition(" | ")
    body = body if body.startswith("DECLARE") else f"BEGIN {body}"
    return f"""
    CREATE FUNCTION {name}_function() RETURNS trigger LANGUAGE plpgsql AS $$ {body} END $$;
    CREATE {kind} TRIGGER {name} {timing} ON {table} {rest} {each} EXECUTE FUNCTION {name}_function();"""


AUDIT = trigger("AFTER UPDATE OR DELETE", LOG_OLD)
SEARCH = """CREATE TRIGGER search BEFORE INSERT OR UPDATE ON users FOR EACH ROW
    EXECUTE FUNCTION tsvector_update_trigger(search, 'pg_catalog.simple', email);"""
TOUCH = trigger(
    "BEFORE UPDATE",
    "IF NEW IS DISTINCT FROM OLD THEN NEW.updated_at = now();NEW.edits := OLD.edits + 1; END IF; RETURN NEW;",
    "touch",
)
AUDITS = {
    "row": AUDIT,
    "always": AUDIT + "ALTER TABLE users ENABLE ALWAYS TRIGGER copier;",
    "deferred": trigger("AFTER UPDATE OR DELETE | INITIALLY DEFERRED", LOG_OLD, kind="CONSTRAINT"),
    "statement": trigger(
        "AFTER UPDATE | REFERENCING OLD TABLE AS gone FOR EACH STATEMENT",
        "INSERT INTO app.log SELECT gone::text FROM gone; RETURN NULL;",
    ),
    "function": "CREATE FUNCTION note(line text) RETURNS void LANGUAGE sql "
    "AS 'INSERT INTO app.log VALUES (line)';"
    + trigger("AFTER UPDATE", "PERFORM app.note(OLD.email); RETURN NULL;"),
    "rule": "CREATE RULE copier AS ON UPDATE TO users DO ALSO INSERT INTO log VALUES (OLD.email);",
}
FILL_RECIPIENT = "SELECT email INTO NEW.recipient FROM app.users WHERE id = NEW.user_id; RETURN NEW;"
DERIVE = "NEW.derived := upper(NEW.email); RETURN NEW;"
CLEAR = "UPDATE app.users SET derived = NULL;"
# The trigger, the place that the error names, and SQL that follows the error's advice.
UNSAFE = {
    "earlier audit rows": (
        trigger("AFTER INSERT OR UPDATE", LOG_NEW),
        "app.log",
        "TRUNCATE app.log;",
    ),
    "only on insert": (trigger("BEFORE INSERT", DERIVE), "app.users.derived", CLEAR),
    "only once": (
        trigger("BEFORE INSERT OR UPDATE", f"IF NEW.derived IS NOT NULL THEN RETURN NEW; END IF; {DERIVE}"),
        "app.users.derived",
        CLEAR,
    ),
    "old value": (
        trigger("BEFORE UPDATE OF email", "NEW.derived := OLD.email; RETURN NEW;"),
        "app.users.derived",
        CLEAR,
    ),
    "variable": (
        trigger("BEFORE INSERT", "DECLARE v text; BEGIN v := NEW.email; NEW.derived := v; RETURN NEW;"),
        "app.users.derived",
        CLEAR,
    ),
    "another table": (
        trigger("BEFORE INSERT", FILL_RECIPIENT, table="orders"),
        "app.orders.recipient",
        "UPDATE app.orders SET recipient = NULL;",
    ),
    "function": (
        "CREATE FUNCTION email_of(int) RETURNS text RETURN (SELECT email FROM users WHERE id = $1);"
        + trigger("BEFORE INSERT", "NEW.recipient = app.email_of(NEW.user_id); RETURN NEW;", table="orders"),
        "app.orders.recipient",
        "UPDATE app.orders SET recipient = NULL;",
    ),
    "log of another table's values": (
        trigger(
            "AFTER INSERT",
            "INSERT INTO app.log SELECT email FROM app.users WHERE id = NEW.user_id; RETURN NULL;",
            table="orders",
        ),
        "app.log",
        "TRUNCATE app.log;",
    ),
    "search table": (
        "ALTER TABLE log ADD id int PRIMARY KEY;"
        + trigger(
            "AFTER INSERT OR UPDATE",
            "INSERT INTO app.log VALUES (NEW.email, NEW.id) ON CONFLICT (id) DO UPDATE SET entry = NEW.email;"
            "RETURN NULL;",
        ),
        "app.log",
        "DELETE FROM app.log WHERE id = 2;\n-- reviewed: copier",
    ),
    "unknown table": (
        trigger(
            "AFTER UPDATE", "EXECUTE format('INSERT INTO app.%I VALUES ($1)', 'log') USING OLD; RETURN NULL;"
        ),
        "cannot determine",
        "\n-- reviewed: copier",
    ),
}


@pytest.fixture(autouse=True)
def reset_source(site: Site) -> Iterator[None]:
    yield
    site.sql("DROP SCHEMA IF EXISTS app CASCADE", "shop")


def create(site: Site, triggers: str) -> None:
    site.sql(TABLES + triggers + ROWS, "shop")


def assert_scrubbed(site: Site, tmp_path) -> None:
    Place(site.server, "staging").run("pg_dump", "--schema=app", "--data-only", f"--file={tmp_path}/rows")
    rows = (tmp_path / "rows").read_text().lower()
    assert "user1" in rows
    assert "hidden" not in rows


def states(site: Site, name: str) -> list[tuple[str, str]]:
    query = """SELECT tgname::text || tgrelid::regclass, tgenabled::text
        FROM pg_trigger WHERE NOT tgisinternal
        UNION ALL SELECT rulename, ev_enabled::text FROM pg_rewrite WHERE rulename = 'copier' ORDER BY 1"""
    return site.sql(query, name)


@pytest.mark.parametrize("kind", AUDITS)
def test_an_audit_gets_nothing_while_foreign_keys_and_other_triggers_act(site: Site, tmp_path, kind) -> None:
    create(site, AUDITS[kind] + SEARCH + TOUCH)
    site.edit(refresh_sql=UPDATE + DELETE)

    completed(site.refresh())

    assert_scrubbed(site, tmp_path)
    assert site.sql("SELECT search::text, edits FROM app.users") == [("'user1':1", 1)]
    assert site.sql("SELECT user_id, email FROM app.orders, app.logins") == [(1, "user1")]
    assert states(site, "staging") == states(site, "shop")
    site.sql("UPDATE app.users SET email = 'later'")
    assert site.sql("SELECT entry ~ 'user1' FROM app.log") == [(True,)]


def test_the_audit_of_a_partitioned_table_gets_nothing(site: Site, tmp_path) -> None:
    tables = """CREATE SCHEMA app; SET search_path = app; CREATE TABLE log (entry text);
        CREATE TABLE users (id int, email text) PARTITION BY LIST (id);
        CREATE TABLE users_all PARTITION OF users DEFAULT;"""
    site.sql(tables + AUDIT + USERS, "shop")
    site.edit(refresh_sql=UPDATE)

    completed(site.refresh())

    assert_scrubbed(site, tmp_path)
    assert states(site, "staging") == states(site, "shop")


@pytest.mark.parametrize("kind", UNSAFE)
@pytest.mark.parametrize("script", [UPDATE, UPDATE + DELETE], ids=["update", "update and delete"])
def test_a_trigger_that_leaves_real_values_fails_the_refresh(site: Site, tmp_path, kind, script) -> None:
    definition, place, remedy = UNSAFE[kind]
    create(site, definition)
    site.edit(refresh_sql=script)

    error = str(site.refresh().error)

    assert 'The trigger "copier" on app.' in error
    assert place in error
    assert site.sql("SELECT email FROM people") == [("tester",)]
    assert site.extra_databases() == set()
    site.edit(refresh_sql=script + remedy)
    completed(site.refresh())
    assert_scrubbed(site, tmp_path)


SEED = "INSERT INTO app.users (id, email, derived) VALUES (9, 'tester', 'TESTER');"
WITH_AUTHOR = (
    "NEW.recipient := NEW.user_id || (SELECT email FROM app.users WHERE id = NEW.user_id); RETURN NEW;"
)


@pytest.mark.parametrize(
    ("definition", "script"),
    [
        (trigger("AFTER INSERT", LOG_NEW), f"{UPDATE} UPDATE app.log SET entry = entry || '.'"),
        (trigger("BEFORE INSERT", DERIVE), UPDATE + SEED),
        (trigger("BEFORE INSERT", DERIVE), UPDATE + DELETE + SEED),
        (
            trigger("BEFORE INSERT OR UPDATE", WITH_AUTHOR, table="orders"),
            f"UPDATE app.orders SET user_id = 3 - user_id; {UPDATE}",
        ),
    ],
    ids=["updated log", "added row", "replaced row", "derived too early"],
)
def test_other_changes_of_a_copy_do_not_hide_its_real_values(site: Site, definition, script) -> None:
    create(site, definition)
    site.edit(refresh_sql=script)

    assert 'The trigger "copier"' in str(site.refresh().error)


@pytest.mark.parametrize(
    "definition",
    [
        trigger("BEFORE INSERT OR UPDATE OF email", "NEW.derived := coalesce(NEW.email, ''); RETURN NEW;"),
        trigger(
            "BEFORE UPDATE",
            "NEW.updated_at = CASE WHEN NEW IS DISTINCT FROM OLD THEN now() ELSE OLD.updated_at END; "
            "RETURN NEW;",
        ),
        trigger("BEFORE INSERT OR UPDATE", "NEW.derived := NEW.email IS NOT NULL; RETURN NEW;"),
        trigger("AFTER UPDATE", "EXECUTE format('NOTIFY %I', TG_TABLE_NAME); RETURN OLD;"),
        trigger("AFTER INSERT", "INSERT INTO app.log VALUES (NEW.id); RETURN NULL;"),
        trigger(
            "AFTER DELETE",
            "UPDATE app.users SET edits = edits - length(OLD.email) WHERE id = 1; RETURN NULL;",
            table="logins",
        ),
    ],
    ids=["derived", "timestamp", "flag", "notification", "keys only", "total"],
)
def test_a_trigger_that_leaves_no_real_values_needs_no_review(site: Site, tmp_path, definition) -> None:
    create(site, definition)
    site.edit(refresh_sql=UPDATE + DELETE + SEED + "INSERT INTO app.users (id) VALUES (10)")

    completed(site.refresh())

    assert_scrubbed(site, tmp_path)


def test_a_row_that_the_sql_inserts_fires_its_insert_trigger(site: Site) -> None:
    create(site, trigger("AFTER INSERT", LOG_NEW))
    site.edit(refresh_sql=SEED)

    completed(site.refresh())

    assert site.sql("SELECT count(*) FROM app.log") == [(3,)]


def test_the_sql_cannot_switch_the_protection_off_by_accident(site: Site, tmp_path) -> None:
    create(site, AUDIT + SEARCH)
    disable, enable = (f"ALTER TABLE app.users {action} TRIGGER USER;" for action in ("DISABLE", "ENABLE"))
    site.edit(refresh_sql=disable + UPDATE + enable)
    assert 'The trigger "search"' in str(site.refresh().error)

    site.edit(refresh_sql=enable + UPDATE)
    assert 'The trigger "copier"' in str(site.refresh().error)

    superuser = site.register("staging", servers.SUPERUSER)
    as_replica = "SET session_replication_role = replica; UPDATE app.users SET search = NULL;"
    site.edit(refresh_target=superuser, refresh_sql=f"{as_replica} {UPDATE} TRUNCATE app.logins")
    completed(site.refresh())
    assert_scrubbed(site, tmp_path)


def test_a_trigger_that_the_sql_disables_stays_disabled(site: Site) -> None:
    create(site, AUDIT)
    site.edit(refresh_sql=f"ALTER TABLE app.users DISABLE TRIGGER copier; {UPDATE}")

    completed(site.refresh())

    assert states(site, "staging") == [("copierapp.users", "D")]


def test_an_audit_of_a_table_that_is_not_scrubbed_keeps_its_rows(site: Site) -> None:
    create(site, trigger("AFTER INSERT", LOG_NEW, table="orders"))
    site.edit(refresh_sql=UPDATE)

    completed(site.refresh())

    assert site.sql("SELECT count(*) FROM app.log") == [(2,)]


LOCKED = "IF OLD.id = 2 THEN RETURN {}; END IF;"
CANCELLING = {
    "null": (trigger("BEFORE UPDATE", LOCKED.format("NULL") + "RETURN NEW;"), UPDATE),
    "old row": (trigger("BEFORE UPDATE OR DELETE", LOCKED.format("OLD") + "RETURN NEW;"), UPDATE),
    "soft delete": (
        trigger("BEFORE DELETE", "UPDATE app.users SET edits = -1 WHERE id = OLD.id; RETURN NULL;"),
        f"{DELETE} UPDATE app.users SET email = 'user1' WHERE id = 1",
    ),
    "rule": ("CREATE RULE copier AS ON UPDATE TO users DO INSTEAD NOTHING;", UPDATE),
}


@pytest.mark.parametrize("kind", CANCELLING)
def test_a_trigger_or_rule_cannot_cancel_the_sql(site: Site, tmp_path, kind) -> None:
    definition, script = CANCELLING[kind]
    create(site, definition)
    site.edit(refresh_sql=script)

    completed(site.refresh())

    assert_scrubbed(site, tmp_path)
    assert states(site, "staging") == states(site, "shop")


@pytest.mark.parametrize(
    ("definition", "start"),
    [
        (trigger("BEFORE UPDATE", LOCKED.format("NULL") + DERIVE), ""),
        (trigger("BEFORE UPDATE", "NEW.email := OLD.email; RETURN NEW;"), ""),
        (CANCELLING["null"][0], "ALTER TABLE app.users ENABLE TRIGGER USER;"),
    ],
    ids=["also derives", "keeps a column", "enabled by the SQL"],
)
def test_a_cancelling_trigger_that_is_not_paused_fails_the_refresh(site: Site, tmp_path, definition, start):
    create(site, definition)
    site.edit(refresh_sql=start + UPDATE)

    assert 'The trigger "copier" on app.users may have cancelled' in str(site.refresh().error)

    assert site.sql("SELECT email FROM people") == [("tester",)]
    site.edit(refresh_sql=f"ALTER TABLE app.users DISABLE TRIGGER copier; {UPDATE}")
    completed(site.refresh())
    assert_scrubbed(site, tmp_path)


def test_a_trigger_that_returns_each_row_cancels_nothing(site: Site) -> None:
    body = f"IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; NEW.id := OLD.id; {DERIVE}"
    create(site, trigger("BEFORE UPDATE OR DELETE", body))
    site.edit(refresh_sql=UPDATE + DELETE)

    completed(site.refresh())

    assert site.sql("SELECT derived FROM app.users") == [("USER1",)]
