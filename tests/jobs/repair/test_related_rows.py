"""Rows that belong together: totals, moved and saved rows, and the tables that refer to a repaired one."""

import pytest

from jobs.repair.enqueue import enqueue_repair
from jobs.requests import repair as requests
from tests.jobs.repair.backups import narrow, printed, repair, warned
from tests.jobs.repair.rows import reasons
from tests.jobs.repair.rows import shop as shop
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

BANK = """
CREATE TABLE banks (id int PRIMARY KEY, balance int); INSERT INTO banks VALUES (1, 100), (2, 100);
CREATE TABLE accounts (id int PRIMARY KEY, bank int REFERENCES banks, balance int);
INSERT INTO accounts VALUES (1, 1, 100), (2, 2, 100);
CREATE TABLE wallets (id int PRIMARY KEY REFERENCES accounts, balance int); INSERT INTO wallets TABLE banks;
CREATE TABLE charges (id serial PRIMARY KEY, account int REFERENCES accounts);
CREATE FUNCTION charge() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE amount int := CASE TG_OP WHEN 'INSERT' THEN -10 ELSE 10 END;
    who int := COALESCE(NEW.account, OLD.account);
BEGIN
    UPDATE banks SET balance = balance + amount WHERE id = who;
    UPDATE accounts SET balance = balance + amount WHERE id = who;
    UPDATE wallets SET balance = balance + amount WHERE id = who;
    RETURN NULL;
END $$;
CREATE TRIGGER charge AFTER INSERT OR DELETE ON charges FOR EACH ROW EXECUTE FUNCTION charge()
"""
TASKS = """
CREATE TABLE tasks (id int, state text, note text, PRIMARY KEY (id, state)) PARTITION BY LIST (state);
CREATE TABLE open PARTITION OF tasks FOR VALUES IN ('open'); CREATE TABLE rest PARTITION OF tasks DEFAULT
"""
FORUM = """
CREATE TABLE users (id int PRIMARY KEY, inviter int REFERENCES users);
CREATE TABLE posts (id int PRIMARY KEY, author int REFERENCES users);
CREATE TABLE votes (id int PRIMARY KEY, post int REFERENCES posts);
CREATE TABLE avatars (id int PRIMARY KEY, user_id int);
INSERT INTO users VALUES (1, NULL), (2, 1); INSERT INTO posts VALUES (1, 2), (2, 1);
INSERT INTO votes VALUES (7, 1), (8, 2)
"""


@pytest.mark.parametrize(
    ("later", "adjusted", "balances"),
    [("2", ("balance",), [100, 90]), ("1", (), [90, 100])],
    ids=["adjusted", "same_number_again"],
)
def test_charge_that_was_already_refunded_is_not_refunded_twice(shop, later, adjusted, balances):
    shop.run(BANK)
    changes = shop.mistake("INSERT INTO charges (account) VALUES (1), (2)")
    shop.run(f"DELETE FROM charges WHERE id = 1; INSERT INTO charges (account) VALUES ({later})")
    shop.repair(changes, adjust_columns=adjusted, skip_conflicts=True)
    assert shop.ask("SELECT id FROM charges") == [3]
    for table in ("accounts", "wallets", "banks"):
        assert shop.ask(f"SELECT balance FROM {table} ORDER BY id") == balances, table


def test_inserted_row_that_moved_to_another_partition_is_a_conflict(shop):
    shop.run(TASKS)
    changes = shop.mistake("INSERT INTO tasks SELECT n, 'open', '' FROM generate_series(1, 3) n")
    shop.run("UPDATE tasks SET state = 'done', note = 'x' WHERE id = 1; DELETE FROM tasks WHERE id = 2")
    report = shop.repair(changes, skip_conflicts=True)
    assert reasons(report) == {("tasks", "inserted, and moved to another partition later"): 1}
    assert shop.ask("SELECT id FROM tasks") == [1]


def test_preview_warns_of_paths_before_a_conflict_is_skipped(shop):
    shop.run("CREATE TABLE pages (id int PRIMARY KEY, path text UNIQUE)")
    shop.run("INSERT INTO pages VALUES (1, 'a'), (2, 'a/b')")
    changes = shop.mistake("DELETE FROM pages")
    assert "FOR UPDATE" in shop.preview(changes).locking_text
    shop.run("INSERT INTO pages VALUES (3, 'a')")
    assert "such as by a path" in " ".join(shop.preview(changes).warnings)


def test_preview_shows_the_rows_that_returning_ones_would_double(make_live):
    live = make_live(f"""{TASKS}; INSERT INTO tasks VALUES (1, 'open', 'a');
        CREATE TABLE lines (id serial PRIMARY KEY, cart int, sku text, n int, at timestamp DEFAULT now());
        CREATE TABLE others (LIKE lines INCLUDING ALL); CREATE TABLE settings (name text, value text);
        INSERT INTO lines VALUES (1, 1, 'tea', 1); INSERT INTO others TABLE lines;
        INSERT INTO settings VALUES ('theme', 'dark')""")
    live.run("""UPDATE tasks SET state = 'done', note = 'b'; UPDATE settings SET value = 'light';
        DELETE FROM lines; INSERT INTO lines VALUES (2, 1, 'tea', 3);
        DELETE FROM others; INSERT INTO others VALUES (2, 5, 'rice', 1)""")
    preview = repair(live, "--table", "tasks", "lines", "others", "settings", "--until=now", "--preview")
    (doubled,) = [risk for risk in preview.found_risks if risk.name == "likely-duplicates"]
    assert sorted(doubled.objects) == ["public.lines", "public.settings", "public.tasks"]
    assert printed(live, preview).count("inserted, stays") == 4
    assert "Likely duplicates" in warned(repair(live, "--table=lines", "--preview"))


def test_preview_names_and_can_include_the_tables_that_refer_without_a_cascade(make_live):
    live = make_live(FORUM)
    live.run("DELETE FROM votes; DELETE FROM posts; DELETE FROM users")
    preview = repair(live, "--table=users", "--where=id=1", "--preview")
    for text in ("not selected: public.posts and public.votes", "key: public.avatars", "refers to itself"):
        assert text in warned(preview)
    user = live.database.user
    narrow(
        live, live.restores.finish(enqueue_repair(requests.build_with_referring(preview, by=user), by=user))
    )
    assert [live.ask(f"SELECT id FROM {name}") for name in ("users", "posts", "votes")] == [[1], [2], [8]]


def test_second_method_names_the_repair_after_which_a_row_was_deleted_again(make_live):
    live = make_live(FORUM)
    live.run("DELETE FROM votes")
    first = repair(live, "--table=votes")
    live.run("DELETE FROM votes WHERE id = 7")
    assert f"Job {first.id} has already repaired public.votes" in warned(
        repair(live, "--table=votes", "--until=now", "--preview")
    )


def test_earlier_repair_of_several_tables_is_named_once(make_live):
    live = make_live(FORUM)
    tables = "--table=votes", "--table=posts"
    live.run("DELETE FROM votes; DELETE FROM posts")
    first = repair(live, *tables)
    live.run("DELETE FROM votes; DELETE FROM posts")
    warnings = warned(repair(live, *tables, "--until=now", "--preview"))
    assert warnings.count(str(first.id)) == 1
    assert "already repaired public.posts and public.votes" in warnings


def test_referring_tables_that_cannot_be_compared_do_not_keep_the_others_out(make_live):
    live = make_live(
        f"{FORUM}; CREATE TABLE roles (user_id int REFERENCES users); INSERT INTO roles VALUES (1)"
    )
    live.run("""DELETE FROM roles; DELETE FROM votes; DELETE FROM posts; DELETE FROM users;
        CREATE TABLE later (id int PRIMARY KEY, user_id int REFERENCES users)""")
    preview = repair(live, "--table=users", "--preview")
    repair(live, "--table", "users", *preview.repair["result"]["referring"])
    assert live.ask("SELECT id FROM votes ORDER BY id") == [7, 8]
    assert "have no key: public.roles" in warned(preview)
    assert "does not have them: public.later" in warned(preview)
    repair(live, "--table", "users", "roles", "--until=now", "--only=deleted")
    assert live.ask("TABLE roles") == [1]


def test_rows_of_unselected_partitions_do_not_count_as_inserted(make_live):
    live = make_live("""
        CREATE TABLE events (id int, year int, PRIMARY KEY (id, year)) PARTITION BY LIST (year);
        CREATE TABLE events_1 PARTITION OF events FOR VALUES IN (1);
        CREATE TABLE events_2 PARTITION OF events FOR VALUES IN (2);
        INSERT INTO events VALUES (1, 1), (1, 2), (2, 2)""")
    live.run("DELETE FROM events_1; INSERT INTO events VALUES (3, 1)")
    assert printed(live, repair(live, "--table=events_1", "--preview")).count("inserted, stays") == 1
