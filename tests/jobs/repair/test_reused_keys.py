"""A new row that has taken an old row's key is a conflict, and does not get that row's children."""

import pytest

from tests.jobs.repair.backups import failure, narrow, printed, repair, warned
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

SITE = """
CREATE TABLE users (id serial PRIMARY KEY, name text);
CREATE TABLE orders (id serial PRIMARY KEY, user_id int REFERENCES users);
INSERT INTO users (name) VALUES ('ann'), ('bob'), ('cy');
INSERT INTO orders (user_id) VALUES (1), (1), (2), (3)
"""
OWNERS = (
    "SELECT name, count(orders.id) FROM users LEFT JOIN orders ON user_id = users.id GROUP BY 1 ORDER BY 1"
)
TABLES = ("--table", "users", "orders")


@pytest.mark.parametrize("period", [[], ["--until=now"]], ids=["plain", "period"])
@pytest.mark.parametrize(
    ("mistake", "owners"),
    [
        (
            "TRUNCATE users RESTART IDENTITY CASCADE; INSERT INTO users (name) VALUES ('new'), ('newer')",
            [("cy", 1), ("new", 0), ("newer", 0)],
        ),
        ("TRUNCATE users CASCADE; INSERT INTO users VALUES (1, 'new')", [("bob", 1), ("cy", 1), ("new", 0)]),
    ],
    ids=["sequence", "most_rows"],
)
def test_new_user_does_not_get_a_strangers_orders(make_live, mistake, owners, period):
    live = make_live(SITE)
    live.run(mistake)
    assert " dependent row" in failure(live, *TABLES, *period).error
    row = repair(live, *TABLES, *period, "--skip-conflicts")
    assert live.ask(OWNERS) == owners
    assert "--column" not in warned(row)
    live.run("INSERT INTO users (name) VALUES ('next')")


def test_period_that_also_reverts_inserts_names_the_tables_whose_rows_change_their_owner(make_live):
    live = make_live(SITE)
    live.run("TRUNCATE users RESTART IDENTITY CASCADE; INSERT INTO users (name) VALUES ('fixture')")
    row = repair(live, *TABLES, "--until=now", "--only=deleted", "--only=inserted")
    assert live.ask(OWNERS) == [("ann", 2), ("bob", 1), ("cy", 1)]
    assert "Compare some of them, and check public.orders" in warned(row)
    assert "are conflicts" not in warned(row)


def test_edited_row_is_no_conflict_if_its_table_was_not_reset(make_live):
    live = make_live(SITE)
    live.run(
        "UPDATE users SET name = 'anne' WHERE id = 1; DELETE FROM orders; DELETE FROM users WHERE id = 3"
    )
    repair(live, *TABLES)
    assert live.ask(OWNERS) == [("anne", 2), ("bob", 1), ("cy", 1)]


def test_column_does_not_overwrite_new_rows_unless_their_keys_are_trusted(make_live):
    live = make_live(SITE)
    live.run("TRUNCATE users RESTART IDENTITY CASCADE; INSERT INTO users (name) VALUES ('new')")
    stopped = failure(live, "--table=users", "--column=name")
    assert "another row may have taken its key" in stopped.error
    narrow(live, stopped, "--trust-keys")
    assert live.ask("SELECT name FROM users") == ["ann"]


def test_preview_doubts_the_keys_once_sign_ups_have_passed_the_old_count(make_live):
    live = make_live(f"{SITE}; ALTER TABLE users ADD plan text")
    live.run("UPDATE users SET plan = 'free'")
    for option in ("--until=now", "--column=plan"):
        assert "reused" not in warned(repair(live, "--table=users", option, "--preview"))
    live.run("TRUNCATE users RESTART IDENTITY CASCADE; INSERT INTO users (name) SELECT generate_series(1, 5)")
    for option in ("--until=now", "--column=name", "--table=orders"):
        assert "may have been reused" in warned(repair(live, "--table=users", option, "--preview"))


def test_doubt_about_the_keys_says_that_a_replaced_column_explains_it(make_live):
    live = make_live(SITE)
    live.run("ALTER TABLE users DROP name; ALTER TABLE users ADD name text")
    warning = warned(repair(live, "--table=users", "--column=name", "--preview"))
    assert "expected if a column was only overwritten, or dropped and added again" in warning


def test_statements_of_a_preview_keep_new_rows_from_taking_more_keys(make_live):
    live = make_live(SITE)
    live.run("TRUNCATE users RESTART IDENTITY CASCADE")
    preview = repair(live, *TABLES, "--preview")
    lines = printed(live, preview).splitlines()
    assert "Stop the application's writers first" in lines[1]
    for _ in range(2):
        live.run(f"{lines[2]} {lines[3]} INSERT INTO users (name) VALUES ('new')")
    narrow(live, preview)
    assert live.ask(OWNERS) == [("ann", 2), ("bob", 1), ("cy", 1), ("new", 0)]


def test_edits_come_back_after_a_stale_dump_was_restored_over_uuid_keys(make_live):
    live = make_live("""CREATE TABLE notes (id uuid PRIMARY KEY, body text);
        INSERT INTO notes SELECT md5(n::text)::uuid, 'edited' FROM generate_series(1, 5) n""")
    before = live.rows()
    live.run("TRUNCATE notes; INSERT INTO notes VALUES (md5('1')::uuid, 'stale')")
    assert "`--only updated` restores their old values" in warned(repair(live, "--table=notes"))
    repair(live, "--table=notes", "--only=updated")
    assert live.rows() == before


@pytest.mark.parametrize("period", [[], ["--until=now"]], ids=["plain", "period"])
def test_children_do_not_attach_to_a_row_that_took_a_key_after_the_preview(make_live, period):
    live = make_live(SITE)
    live.run("TRUNCATE users RESTART IDENTITY CASCADE")
    preview = repair(live, *TABLES, *period, "--preview")
    live.run("INSERT INTO users (name) VALUES ('new')")
    narrow(live, preview, "--table=orders", "--skip-conflicts")
    assert live.ask(OWNERS) == [("new", 0)]


def test_trusted_key_keeps_its_row_if_an_identity_column_prevents_an_update(make_live):
    live = make_live(f"{SITE}; ALTER TABLE users ADD number int GENERATED ALWAYS AS IDENTITY")
    live.run("TRUNCATE users CASCADE; ALTER SEQUENCE users_id_seq RESTART; INSERT INTO users DEFAULT VALUES")
    repair(
        live,
        "--table=users",
        "--until=now",
        "--only=deleted",
        "--only=updated",
        "--only=inserted",
        "--trust-keys",
    )
    assert live.ask("SELECT name FROM users ORDER BY id") == ["ann", "bob", "cy"]


@pytest.mark.parametrize("period", [[], ["--until=now"]], ids=["plain", "period"])
def test_children_do_not_attach_to_a_stranger_if_their_parent_is_not_selected(make_live, period):
    live = make_live(
        f"{SITE}; ALTER TABLE users ADD year int DEFAULT 1; ALTER TABLE orders ADD year int DEFAULT 2"
    )
    live.run("TRUNCATE users RESTART IDENTITY CASCADE; INSERT INTO users (name) VALUES ('new')")
    repair(live, *TABLES, *period, "--where=year=2", "--skip-conflicts")
    assert live.ask(OWNERS) == [("new", 0)]
    repair(live, "--table=orders", *period, "--skip-conflicts")
    assert live.ask(OWNERS) == [("new", 0)]


def test_new_preview_after_the_advised_statements_still_knows_of_the_restart(make_live):
    live = make_live(SITE)
    live.run("TRUNCATE users RESTART IDENTITY CASCADE; INSERT INTO users (name) VALUES ('new'), ('newer')")
    live.run(" ".join(repair(live, *TABLES, "--preview").repair["result"]["sequence_statements"]))
    repair(live, *TABLES, "--skip-conflicts")
    assert live.ask(OWNERS) == [("cy", 1), ("new", 0), ("newer", 0)]


def test_order_without_a_foreign_key_does_not_pass_to_a_new_user_if_only_orders_are_selected(make_live):
    live = make_live(SITE.replace("REFERENCES users", "") + "; DELETE FROM orders WHERE user_id > 1")
    live.run("TRUNCATE users RESTART IDENTITY; DELETE FROM orders; INSERT INTO users (name) VALUES ('new')")
    repair(live, "--table=orders", "--skip-conflicts")
    assert live.ask(OWNERS) == [("new", 0)]
