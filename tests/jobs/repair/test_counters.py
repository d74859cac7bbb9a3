"""Numbers that later writes added to, columns that changed since, and the warnings of a plan."""

import pytest

from jobs.repair.engine.model.report import HasConflicts
from jobs.runtime.interface import JobFailed
from tests.jobs.repair.rows import on_14_and_18, reasons, said
from tests.jobs.repair.rows import shop as shop

ACCOUNTS = """
CREATE DOMAIN amount AS numeric(5, 2) CHECK (VALUE >= 0);
CREATE DOMAIN label AS text NOT NULL;
CREATE TABLE accounts (uid serial PRIMARY KEY, balance amount, visits smallint, rate float8, name label);
INSERT INTO accounts (balance, visits, rate, name) SELECT 100, 0, 0.5, 'a' FROM generate_series(1, 4);
"""
BALANCES = "SELECT balance::int FROM accounts ORDER BY uid"


@on_14_and_18
def test_number_that_a_later_write_brought_back_is_a_conflict_and_can_be_adjusted(shop):
    shop.run(ACCOUNTS)
    changes = shop.mistake("UPDATE accounts SET balance = balance - 10")
    shop.run("UPDATE accounts SET balance = balance + 10 WHERE uid = 1")
    with pytest.raises(HasConflicts, match=r"by chance.*--adjust-column public.accounts.balance.*keep it"):
        shop.repair(changes)

    shop.repair(changes, adjust_columns=("accounts.balance",))
    assert shop.ask(BALANCES) == [110, 100, 100, 100]
    shop.run("UPDATE accounts SET balance = balance + 1 WHERE uid < 3")
    shop.reverse()
    assert shop.ask(BALANCES) == [101, 91, 90, 90]
    shop.reverse()
    assert shop.ask(BALANCES) == [111, 101, 100, 100]


def test_ban_is_reverted_with_its_totals_after_one_more_comment(shop):
    shop.run("""
        CREATE TABLE posts (uid int PRIMARY KEY, comments int); INSERT INTO posts VALUES (1, 0), (2, 0);
        CREATE TABLE comments (uid serial PRIMARY KEY, post int REFERENCES posts, author int, hidden bool);
        CREATE FUNCTION total() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            UPDATE public.posts SET comments = comments + CASE WHEN NEW.hidden THEN -1 ELSE 1 END
            WHERE uid = NEW.post;
            RETURN NULL;
        END $$;
        CREATE TRIGGER total AFTER INSERT OR UPDATE ON comments FOR EACH ROW EXECUTE FUNCTION total();
        INSERT INTO comments (post, author, hidden)
        SELECT n % 2 + 1, n % 3, false FROM generate_series(1, 30) n""")
    changes = shop.mistake("UPDATE comments SET hidden = true WHERE author = 0")
    shop.run("INSERT INTO comments (post, author, hidden) VALUES (1, 1, false)")
    with pytest.raises(HasConflicts, match=r"--adjust-column public\.posts\.comments"):
        shop.repair(changes)
    shop.repair(changes, adjust_columns=("public.posts.comments",))
    assert shop.ask("SELECT comments FROM posts ORDER BY uid") == [16, 15]
    assert shop.ask("SELECT count(*) FROM comments WHERE NOT hidden GROUP BY post ORDER BY post") == [16, 15]


def test_null_overflow_and_constraints_are_conflicts_of_a_counter(shop):
    shop.run(ACCOUNTS)
    changes = shop.mistake("UPDATE accounts SET balance = 500, visits = -5, rate = 0.25")
    shop.run("""UPDATE accounts SET balance = NULL WHERE uid = 1;
        UPDATE accounts SET balance = 1 WHERE uid = 2; UPDATE accounts SET visits = 32767 WHERE uid = 3;
        UPDATE accounts SET rate = 1, visits = 1 WHERE uid = 4""")
    report = shop.repair(changes, adjust_columns=("balance", "visits", "rate"), skip_conflicts=True)
    assert reasons(report) == {
        ("accounts", "NULL or an overflow prevents adjusting balance"): 1,
        ("accounts", 'would violate the constraint "amount_check"'): 1,
        ("accounts", "NULL or an overflow prevents adjusting visits"): 1,
    }
    assert shop.ask("SELECT balance::int, visits, rate FROM accounts WHERE uid = 4") == [(100, 6, 1.25)]
    assert "floating-point" in str(report.warnings)
    assert "without a foreign key" in str(said(report))


@pytest.mark.parametrize("column", ["name", "uid", "other.balance"])
def test_only_a_number_outside_the_key_can_be_adjusted(shop, column):
    shop.run(ACCOUNTS)
    with pytest.raises(JobFailed, match="names no numeric column"):
        shop.preview(shop.mistake("UPDATE accounts SET visits = 1"), adjust_columns=(column,))


def test_revert_and_undo_work_after_a_deploy_added_and_widened_columns(shop):
    shop.run(
        ACCOUNTS
        + "CREATE TABLE prices (uid int PRIMARY KEY, price numeric(8, 2));"
        + "INSERT INTO prices VALUES (1, 2.5), (2, 3)"
    )
    changes = shop.mistake("""UPDATE prices SET price = 0 WHERE uid = 1; DELETE FROM prices WHERE uid = 2;
        INSERT INTO prices VALUES (3, 1), (4, 1), (5, 1)""")
    shop.run("""ALTER TABLE prices ADD note text, ADD stock int NOT NULL DEFAULT 7;
        ALTER TABLE prices ALTER price TYPE numeric(12, 4)""")
    shop.run(
        "UPDATE prices SET note = 'later' WHERE uid IN (1, 4); UPDATE prices SET stock = 1 WHERE uid = 5"
    )
    before = shop.state()
    report = shop.repair(changes, skip_conflicts=True)
    assert sum(reasons(report).values()) == 2
    assert shop.state()["prices"] == [
        "(1,2.5000,later,7)",
        "(2,3.0000,,7)",
        "(4,1.0000,later,7)",
        "(5,1.0000,,1)",
    ]
    shop.reverse()
    assert shop.state() == before


def test_groups_are_listed_with_their_common_value_and_reverted_separately(shop):
    shop.run(ACCOUNTS)
    changes = shop.mistake("""UPDATE accounts SET balance = 0 WHERE uid < 3;
        DELETE FROM accounts WHERE uid = 3;
        UPDATE accounts SET name = 'b' WHERE uid = 4; INSERT INTO accounts (name) VALUES ('new')""")
    preview = shop.preview(changes)
    largest = preview.groups[0]
    assert (str(largest), len(preview.groups)) == ("2 rows of public.accounts: balance changed", 4)
    assert [one.value for one in preview.common_values if one.group == largest.id] == ["0.00"]
    assert "0.00" not in str(preview.as_dict())

    report = shop.repair(changes, groups=(largest.id,))
    assert report.tables == preview.of_groups([largest.id]).tables
    found = shop.ask("SELECT uid, balance::int, name FROM accounts ORDER BY uid")
    assert found == [(1, 100, "a"), (2, 100, "a"), (4, 100, "b"), (5, None, "new")]


def test_rare_combinations_of_columns_form_one_group(shop):
    names = "abcde"
    shop.run(
        f"CREATE TABLE wide (uid int PRIMARY KEY, {', '.join(f'{name} int DEFAULT 0' for name in names)})"
    )
    shop.run("INSERT INTO wide SELECT generate_series(1, 31)")
    changes = shop.mistake(
        f"UPDATE wide SET {', '.join(f'{name} = uid >> {at} & 1' for at, name in enumerate(names))}"
    )
    rest, *others = shop.preview(changes).groups
    assert (str(rest), len(others)) == ("11 rows of public.wide: other columns changed", 20)
    shop.repair(changes, groups=(rest.id,))
    assert shop.ask("SELECT count(*) FROM wide WHERE a + b + c + d + e = 0") == [11]


def test_preview_warns_of_a_migration_table_and_of_identical_rows_without_a_key(shop):
    shop.run(
        "CREATE TABLE django_migrations (uid int PRIMARY KEY);"
        "CREATE TABLE log AS SELECT generate_series(1, 3) n"
    )
    changes = shop.mistake("INSERT INTO django_migrations VALUES (1); DELETE FROM log")
    shop.run("INSERT INTO log VALUES (2)")
    migrations, identical = shop.preview(changes).warnings
    assert "`--keep-table public.django_migrations`" in migrations
    assert "identical rows for 1 of the 3 rows" in identical
    assert shop.repair(changes, keep_tables=("public.django_migrations",)).warnings == [identical]
    assert shop.ask("TABLE django_migrations") == [1]
