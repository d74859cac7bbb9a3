"""Dropped tables and columns come back in one job, and the recommended way to that works."""

import html
import re

import psycopg
import pytest

from jobs.models import RecoveryPoint
from jobs.undo.operations import redo, undo
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.following import RECOMMENDED, Follower
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_bursts import DEFINITIONS

pytestmark = pytest.mark.slow

SHOP = """
CREATE TABLE users (id serial PRIMARY KEY, name text, phone text);
INSERT INTO users (name, phone) SELECT 'user' || n, 'phone' || n FROM generate_series(1, 30) n;
CREATE TABLE posts (id serial PRIMARY KEY, user_id int NOT NULL REFERENCES users, title text UNIQUE);
INSERT INTO posts (user_id, title) SELECT n, 'post' || n FROM generate_series(1, 30) n;
CREATE TABLE fields (name text PRIMARY KEY); INSERT INTO fields VALUES ('name'), ('phone');
CREATE TABLE django_migrations (id int PRIMARY KEY); INSERT INTO django_migrations VALUES (1)
"""
POSTS = "SELECT user_id FROM posts ORDER BY id"
PHONES = "SELECT phone FROM users ORDER BY id"
OLD_PHONES = [f"phone{n}" for n in range(1, 31)]
SEQUENCES = {
    "another table's": """CREATE TABLE other (id serial); SELECT setval('other_id_seq', 1);
        CREATE TABLE t (id int DEFAULT nextval('other_id_seq'))""",
    "named in a text": "CREATE SEQUENCE s; CREATE TABLE t (id int DEFAULT nextval('public.s'::text))",
    "behind a function": """CREATE SCHEMA ids; CREATE SEQUENCE ids.s;
        CREATE FUNCTION next_id() RETURNS bigint LANGUAGE plpgsql AS $$BEGIN RETURN nextval('ids.s'); END$$;
        CREATE TABLE t (id int DEFAULT next_id())""",
    "called by the application": "CREATE SEQUENCE s; CREATE TABLE t (id int)",
}


@pytest.mark.parametrize("kind", SEQUENCES)
def test_recovered_table_gets_the_dropped_sequence_that_it_does_not_own(repairs, kind):
    value = "nextval('s')" if kind == "called by the application" else "DEFAULT"
    insert = f"INSERT INTO t VALUES ({value}) RETURNING id"
    shop = repairs.start(f"{SEQUENCES[kind]}; {insert}; {insert}")
    old = shop.run("TABLE t")
    shop.run("DROP TABLE IF EXISTS t, other; DROP SEQUENCE IF EXISTS s, ids.s")
    shop.store()
    job = shop.recover(shop.point("drop_table"), "shop", mode="existing", flags={"tables": ["t"]})
    assert shop.run("TABLE t") == old
    assert shop.run(insert)[0] > max(old)
    undo(job, by=shop.user)
    assert shop.run("SELECT sequencename FROM pg_sequences") == []


@pytest.mark.parametrize("default", ["", "NOT NULL DEFAULT 'none'"])
def test_column_that_was_added_again_keeps_its_new_value(repairs, default):
    user = Follower.start(repairs, SHOP)
    shop, before = user.shop, user.shop.store()
    shop.run("ALTER TABLE users DROP phone")
    shop.run(f"ALTER TABLE users ADD phone text {default}")
    shop.run("UPDATE users SET phone = 'new' WHERE id = 1")
    options = ("--at", before.isoformat(), "--table", "users", "--column", "phone")
    job = repairs.repair(*options)
    assert shop.run(PHONES) == ["new", *OLD_PHONES[1:]]
    undo(job, by=shop.user)

    user.follow()
    assert shop.run(PHONES) == ["new", *OLD_PHONES[1:]]
    assert len(user.proposals) == 1
    assert "--discard-edit phone" in " ".join(job.warnings)
    repairs.repair(*options, "--discard-edit", "phone")
    assert shop.run(PHONES) == OLD_PHONES


@pytest.mark.parametrize("partitions", [False, True])
def test_orphans_do_not_block_a_dropped_table_and_its_undo_raises_no_alarm(repairs, partitions):
    likes = "CREATE TABLE likes (post_id int REFERENCES posts)"
    if partitions:
        likes += " PARTITION BY LIST (post_id); CREATE TABLE all_likes PARTITION OF likes DEFAULT"
    user = Follower.start(repairs, f"{SHOP}; {likes}; INSERT INTO likes VALUES (1), (2), (NULL)")
    shop = user.shop
    before = shop.run(DEFINITIONS)
    shop.run("DROP TABLE posts, likes")
    shop.run("DELETE FROM users WHERE id = 1; INSERT INTO users (name) VALUES ('later')")
    job = user.follow()
    assert user.jobs == [job]
    assert shop.run(POSTS) == list(range(2, 31))
    assert shop.run("SELECT post_id FROM likes ORDER BY 1") == [2, None]
    assert shop.run("SELECT count(*) FROM users WHERE name = 'later'") == [1]
    assert shop.run(DEFINITIONS) == before
    page = html.unescape(user.page_of(job))
    assert "This job is unfinished" in page
    kept = re.search(r"the table (\S+_posts) has them", page)[1]
    assert shop.run(f"SELECT title FROM {kept}") == ["post1"]
    assert "Preview the later rows" not in page

    undo(job, by=shop.user)
    assert len(user.alarms()) == 1
    assert len({point.stop_lsn for point in RecoveryPoint.objects.all()}) == 1
    shop.run("DELETE FROM users WHERE id = 2")
    redo(job, by=shop.user)
    assert shop.run(POSTS) == list(range(3, 31))


def test_later_rows_are_previewed_for_those_recovered_tables_that_existed(repairs):
    user = Follower.start(repairs, SHOP)
    shop = user.shop
    shop.run("DROP TABLE posts; TRUNCATE fields")
    shop.run("INSERT INTO fields VALUES ('later')")
    job = user.follow()
    user.store()
    user.client.post(re.search(r'action="([^"]*after=[^"]*)"', user.page_of(job))[1], {"step": "select"})
    repairs.repair("--apply", complete_queued().id)
    assert shop.run("TABLE fields ORDER BY 1") == ["later", "name", "phone"]


def test_tables_that_were_all_created_again_with_one_more_column_come_back(repairs):
    user = Follower.start(repairs, SHOP)
    shop = user.shop
    before = shop.run(DEFINITIONS)
    shop.run("DROP TABLE posts, users, fields, django_migrations")
    shop.run(re.sub("INSERT.*", "", SHOP).replace("phone text", "phone text, age int"))
    shop.run("INSERT INTO users (name) VALUES ('later')")
    job = user.follow()
    assert user.jobs == [job]
    assert shop.run(PHONES) == OLD_PHONES
    assert shop.run(DEFINITIONS) == before


def test_failed_recovery_offers_a_next_way_that_works(repairs):
    user = Follower.start(repairs, SHOP)
    shop = user.shop
    shop.run("TRUNCATE posts RESTART IDENTITY")
    shop.run("ALTER TABLE posts ADD rank int NOT NULL; INSERT INTO posts VALUES (DEFAULT, 1, 'later', 1)")
    user.follow()
    assert user.jobs[0].status == "failed"
    assert "Only the replay can show" in user.proposals[0]
    assert shop.run(POSTS) == list(range(1, 31))


def test_proposal_that_fails_its_checks_is_not_recommended(repairs):
    user = Follower.start(repairs, "CREATE TABLE notes AS SELECT generate_series(1, 5) AS id")
    user.shop.run("TRUNCATE notes")
    user.shop.run("INSERT INTO notes VALUES (6)")
    page = user.client.get(user.alarms()[0]).text
    assert "has no primary key" in page
    assert "has no primary key" not in RECOMMENDED.search(page)[0]
    user.follow()
    assert len(user.proposals) == 1
    assert user.shop.run("TABLE notes ORDER BY 1") == [1, 2, 3, 4, 5, 6]


def test_table_that_was_created_and_filled_just_before_its_drop_has_its_rows(repairs):
    user = Follower.start(repairs, SHOP)
    user.shop.run("CREATE TABLE tags (id int)")
    user.shop.run("ALTER TABLE tags ADD PRIMARY KEY (id)")
    user.shop.run("INSERT INTO tags VALUES (1), (2)")
    user.store()
    user.shop.run("DROP TABLE tags")
    user.follow()
    assert user.shop.run("TABLE tags") == [1, 2]


def test_dropped_column_returns_with_its_type_and_the_row_that_describes_it(repairs):
    user = Follower.start(
        repairs,
        f"""{SHOP}; CREATE TYPE mood AS ENUM ('fine');
        ALTER TABLE users ADD mood mood DEFAULT 'fine', ADD number serial UNIQUE""",
    )
    shop = user.shop
    before = shop.run(DEFINITIONS)
    shop.run("""ALTER TABLE users DROP phone, DROP mood, DROP number; DROP TYPE mood;
        DELETE FROM fields WHERE name = 'phone'""")
    after = shop.run(DEFINITIONS)
    shop.run("UPDATE users SET name = 'later' WHERE id = 1; DELETE FROM posts WHERE id = 30")
    shop.run("DELETE FROM users WHERE id = 30")
    job = user.follow()
    assert [each.mode for each in user.jobs] == ["preview", "repair"]
    assert not job.risks
    assert shop.run(PHONES) == OLD_PHONES[:-1]
    assert shop.run("SELECT name FROM users WHERE id = 1 AND mood = 'fine' AND number = 1") == ["later"]
    assert shop.run("TABLE fields ORDER BY 1") == ["name", "phone"]
    assert shop.run(DEFINITIONS) == before
    assert shop.run("SELECT nextval('users_number_seq') > 30") == [True]
    assert user.alarms() == []

    undo(job, by=shop.user)
    assert shop.run(DEFINITIONS) == after
    assert shop.run("SELECT to_regtype('mood')") == [None]
    assert shop.run("TABLE fields") == ["name"]
    redo(job, by=shop.user)
    assert shop.run(PHONES) == OLD_PHONES[:-1]


def test_revert_brings_back_a_table_with_all_that_went_with_it_in_one_job_with_one_undo(repairs):
    shop = repairs.start(f"""{SHOP};
        CREATE TABLE likes (post_id int REFERENCES posts); INSERT INTO likes VALUES (2);
        CREATE VIEW titles AS SELECT title FROM posts; GRANT SELECT ON posts TO PUBLIC;
        CREATE TABLE empty (id int GENERATED ALWAYS AS IDENTITY); CREATE SEQUENCE s; SELECT setval('s', 6);
        ALTER DEFAULT PRIVILEGES GRANT DELETE ON TABLES TO PUBLIC""")
    access = "SELECT relacl::text FROM pg_class WHERE relname IN ('posts', 'empty') ORDER BY relname"
    before = shop.run(DEFINITIONS), shop.run(access)
    mistake = shop.commit("""DROP TABLE posts, empty CASCADE; DROP SEQUENCE s; DELETE FROM fields;
        UPDATE django_migrations SET id = 2""")
    after = shop.run(DEFINITIONS)
    shop.run("DELETE FROM users WHERE id = 1")
    assert "1 row of public.posts" in repairs.attempt("--transaction", mistake).error
    assert shop.run(DEFINITIONS) == after

    job = repairs.repair("--transaction", mistake, "--skip-conflicts")
    assert shop.run("SELECT count(*) FROM titles") == [29]
    assert shop.run("TABLE fields ORDER BY 1") == ["name", "phone"]
    assert (shop.run(DEFINITIONS), shop.run(access)) == before
    assert shop.run("SELECT nextval('s')") == [7]

    undo(job, by=shop.user)
    assert shop.run(DEFINITIONS) == after
    assert shop.run("TABLE fields") == []
    shop.store()
    assert {point.stop_lsn for point in RecoveryPoint.objects.filter(kind="drop_table")} == {
        mistake.commit_lsn
    }
    redo(job, by=shop.user)
    assert shop.run(DEFINITIONS) == before[0]
    assert shop.run("SELECT nextval('s')") == [8]
    assert shop.run("INSERT INTO posts (user_id) VALUES (2) RETURNING id")[0] > 30
    undo(job, by=shop.user)
    assert shop.run(POSTS) == [2]


def test_revert_is_recommended_for_a_drop_that_changed_other_rows(repairs):
    user = Follower.start(repairs, SHOP)
    user.shop.run("DROP TABLE posts; DELETE FROM fields WHERE name = 'phone'; CREATE INDEX ON fields (name)")
    job = user.follow()
    assert [each.mode for each in user.jobs] == ["preview", "repair"]
    assert user.shop.run(POSTS) == list(range(1, 31))
    assert user.shop.run("TABLE fields ORDER BY 1") == ["name", "phone"]
    assert "stay as they are: index public.fields_name_idx" in " ".join(job.warnings)
    assert user.alarms() == []


@pytest.mark.parametrize("drop", ["DROP TABLE posts", "ALTER TABLE users DROP phone"])
def test_page_takes_back_the_record_of_a_migration_together_with_its_drop(repairs, drop):
    user = Follower.start(repairs, SHOP)
    user.shop.run(f"{drop}; DELETE FROM fields WHERE name = 'phone'; UPDATE django_migrations SET id = 2")
    user.follow()
    assert [each.mode for each in user.jobs] == ["preview", "repair"]
    assert (user.shop.run(POSTS), user.shop.run(PHONES)) == (list(range(1, 31)), OLD_PHONES)
    assert user.shop.run("TABLE django_migrations") == [1]


def test_drops_of_separate_transactions_are_proposed_one_after_the_other(repairs):
    user = Follower.start(repairs, SHOP)
    user.shop.run("ALTER TABLE users DROP phone")
    user.shop.run("DROP TABLE posts")
    user.follow()
    (first,) = user.proposals
    assert "The same burst also dropped column phone" in first
    assert "whole database" not in first
    user.follow()
    assert (user.shop.run(POSTS), user.shop.run(PHONES)) == (list(range(1, 31)), OLD_PHONES)
    assert user.alarms() == []


def test_preview_names_the_rows_that_it_deletes_and_doubts_no_key_of_a_dropped_table(repairs):
    user = Follower.start(repairs, SHOP)
    mistake = user.shop.commit("DROP TABLE posts; DELETE FROM fields; INSERT INTO fields VALUES ('fax')")
    user.shop.run("DELETE FROM users WHERE id = 1")
    page = re.sub("<[^>]*>", "", user.page_of(repairs.repair("--transaction", mistake, "--preview")))
    assert "fields 2 to bring back: name, phone; 1 to delete: fax" in page
    assert "posts is created again, 29 to bring back" in page
    assert "Same key, same row" not in page


def test_revert_creates_a_partitioned_table_with_its_trigger_and_row_security(repairs):
    shop = repairs.start(f"""{SHOP};
        CREATE TABLE "Log%" (id int PRIMARY KEY, user_id int REFERENCES users, double int GENERATED ALWAYS AS
            (id * 2) STORED) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF "Log%" FOR VALUES FROM (0) TO (10);
        CREATE TABLE high PARTITION OF "Log%" DEFAULT;
        INSERT INTO "Log%" VALUES (1, 1), (2, 2), (20, 3);
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'closed'; END$$;
        CREATE TRIGGER closed BEFORE INSERT ON "Log%" FOR EACH ROW EXECUTE FUNCTION refuse();
        ALTER TABLE "Log%" ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY few ON "Log%" USING (id < 10); COMMENT ON TABLE "Log%" IS 'kept'""")
    before = shop.run(DEFINITIONS)
    mistake = shop.commit('DROP TABLE "Log%"; DROP FUNCTION refuse; DELETE FROM fields')
    after = shop.run(DEFINITIONS)
    shop.run("DELETE FROM posts WHERE id = 1; DELETE FROM users WHERE id = 1")
    preview = repairs.repair("--transaction", mistake, "--preview")
    assert shop.run(DEFINITIONS) == after
    job = repairs.repair("--apply", preview.id, "--skip-conflicts")
    assert shop.run(DEFINITIONS) == before
    assert shop.admin('SELECT double FROM "Log%" ORDER BY id') == [4, 40]
    assert shop.run('TABLE "Log%"') == [2]
    assert shop.run("""SELECT obj_description('"Log%"'::regclass)""") == ["kept"]
    with pytest.raises(psycopg.errors.RaiseException):
        shop.run('INSERT INTO "Log%" VALUES (3, 3)')
    assert not [warning for warning in job.warnings if "stay as they are" in warning]
    undo(job, by=shop.user)
    assert shop.run(DEFINITIONS) == after
