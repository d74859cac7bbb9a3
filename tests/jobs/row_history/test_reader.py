"""A history lists what it can read exactly, and says where it cannot."""

import re
from datetime import timedelta

import pytest
from django.db.models.functions import Now

from jobs.connections.conninfo import conninfo_for
from jobs.errors import InvalidValue
from jobs.models.pitr import CatalogNames, WalFile
from jobs.pitr.recovery import route_records
from jobs.pitr.recovery.replay import Progress
from jobs.row_history import matches
from jobs.row_history.query import HistoryQuery
from jobs.row_history.reader import check_history
from jobs.runtime.interface import JobFailed
from tests.jobs.pitr import base_backups, sources
from tests.jobs.pitr import test_maintenance as repack
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.row_history.reading import Shop, changes_in

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

USERS = "CREATE TABLE users (id int PRIMARY KEY, score real); INSERT INTO users VALUES (1, 0), (2, 0)"
LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, {}) n)"


@pytest.fixture(scope="module")
def source():
    with shared_source(18) as server:
        yield server


@pytest.fixture
def start(source, superuser, tmp_path):
    def with_tables(statements=USERS):
        shop = Shop(source, superuser, tmp_path)
        shop.run(statements)
        shop.back_up()
        return shop

    return with_tables


def score(shop, value):
    return shop.commit(f"UPDATE users SET score = {value} WHERE id = 1")


def scores(history):
    return [(old and old["score"], new and new["score"]) for old, new in changes_in(history)]


def reasons_at(history, moment):
    return " ".join(gap.reason for gap in history.gaps if gap.start <= moment <= gap.end)


def test_changes_between_rewrites_are_listed_and_a_truncation_is_named(start):
    shop = start()
    for value in (1, 2, 3):
        score(shop, value)
        shop.run("VACUUM FULL users")
    truncation = shop.commit("TRUNCATE users; INSERT INTO users VALUES (1, 4)")

    history = shop.history("users", "id=1")

    assert scores(history) == [("0", "1"), ("1", "2"), ("2", "3"), (None, "4")]
    assert history.gaps[0].transaction == str(truncation)
    assert ["truncated" in gap.reason for gap in history.gaps] == [True, False, False, False]


def test_type_that_was_changed_and_changed_back_gives_no_false_rows(start):
    shop = start()
    score(shop, 1.25)
    shop.run("ALTER TABLE users ALTER score TYPE int")  # It has the same length.
    before = shop.now()
    score(shop, 7)
    after = shop.now()
    shop.run("ALTER TABLE users ALTER score TYPE real")
    score(shop, 2.5)

    history = shop.history("users")

    assert scores(history) == [("0", "1.25"), ("7", "2.5")]
    (unread,) = (gap for gap in history.gaps if before < gap.start < after)
    assert "cannot be read" in unread.reason


def test_added_renamed_and_dropped_columns_are_followed_through_a_rewrite(start):
    shop = start()
    shop.run("ALTER TABLE users ADD note text")
    shop.run("UPDATE users SET note = 'a' WHERE id = 1")
    shop.run("VACUUM FULL users")
    shop.run("ALTER TABLE users ADD plan text DEFAULT 'pro'; ALTER TABLE users RENAME id TO number")
    shop.run("UPDATE users SET note = 'b' WHERE number = 1")
    drop = shop.commit("ALTER TABLE users DROP score")
    shop.run("DELETE FROM users WHERE number = 2")

    history = shop.history("users")

    assert changes_in(history) == [
        ({"note": None}, {"note": "a"}),
        ({"note": "a"}, {"note": "b"}),
        ({"number": "2", "note": None, "plan": "pro"}, None),
    ]
    assert history.gaps[0].transaction == str(drop)
    assert "dropped" in history.notes[0]


def test_rows_that_pg_repack_copies_are_not_listed(start):
    shop = start("CREATE TABLE items AS SELECT generate_series(1, 200) AS id")
    (oid,) = shop.run("SELECT 'items'::regclass::oid")
    *copy, catch_up = repack.COPY
    for step in copy:
        shop.admin(step.format(oid=oid))
    since = shop.pass_checkpoint()
    for step in (catch_up, repack.SWAP, repack.DROP, "DELETE FROM items WHERE id = 200"):
        shop.admin(step.format(oid=oid))

    assert [entry.counts for entry in shop.history("items").entries] == [{"deleted": 1}, {"deleted": 100}]
    assert changes_in(shop.history("items", since=since)) == [({"id": "200"}, None)]


def test_period_in_a_file_that_was_not_recorded_is_incomplete(start):
    shop = start()
    shop.run("VACUUM FULL users")
    since = shop.pass_checkpoint()
    score(shop, 1)
    until = shop.store()
    shop.run("VACUUM FULL users")
    shop.store()
    CatalogNames.objects.all().delete()

    assert "not recorded" in reasons_at(shop.history("users", since=since, until=until), since)
    assert "had not recorded" in reasons_at(shop.history("users", since=since), since)


def test_transaction_that_began_checkpoints_earlier_is_listed_or_reported(start, monkeypatch):
    shop = start()
    with shop.connect() as conn:
        conn.execute("UPDATE users SET score = 5 WHERE id = 1")
        for _ in range(3):
            since = shop.pass_checkpoint()

    history = shop.history("users", since=since)
    assert scores(history) == [("0", "5")]
    assert history.is_complete

    monkeypatch.setattr(route_records, "LOOKBACK_BYTES", 0)
    assert "began before" in reasons_at(shop.history("users", since=since), history.entries[0].time)


def test_missing_page_images_fail_and_pglz_is_announced(start, source, tmp_path):
    shop = start()
    shop.run("VACUUM FREEZE users")  # Otherwise, setting its hint bits would log the page's image.
    sources.configure(source, full_page_writes="off", wal_compression="pglz")
    try:
        score(shop, 1)
        with pytest.raises(JobFailed, match="full_page_writes=off"):
            shop.history("users")
        notices = check_history(shop.server, conninfo_for(shop.database), HistoryQuery("users"), (), tmp_path)
    finally:
        sources.configure(source, full_page_writes="on", wal_compression="off")
    assert re.search(r"downloads about [1-9][\d.]* k?B", notices[0])
    assert "pglz" in notices[1]


def test_functions_of_the_source_do_not_run_and_its_table_is_not_locked(start):
    shop = start("""
        CREATE EXTENSION citext;
        CREATE FUNCTION refuse() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
            IF current_user <> 'app' THEN RAISE 'ran as %', current_user; END IF; RETURN true; END $$;
        CREATE DOMAIN checked AS int CHECK (public.refuse());
        CREATE TYPE pair AS (one checked);
        CREATE FUNCTION same(pair, pair) RETURNS bool RETURN public.refuse();
        CREATE OPERATOR = (LEFTARG = pair, RIGHTARG = pair, FUNCTION = same);
        CREATE FUNCTION words(pair) RETURNS text RETURN public.refuse()::text;
        CREATE CAST (pair AS text) WITH FUNCTION words AS IMPLICIT;
        CREATE FUNCTION ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM public.refuse(); END';
        CREATE TABLE users (email citext, pair pair)
    """)
    shop.admin("CREATE EVENT TRIGGER ddl ON ddl_command_start EXECUTE FUNCTION ddl()")
    assert base_backups.start(shop.server).result().status == "completed"
    since = shop.now()
    shop.run("INSERT INTO users VALUES ('Ann@example.com', '(1)'), ('ann@example.com', '(2)'), ('b', '(1)')")

    with shop.connect() as conn:
        conn.execute("LOCK users")
        history = shop.history("Users", "email = ANN@example.com", "pair=(1)", since=since)

    assert changes_in(history) == [(None, {"email": "Ann@example.com", "pair": "(1)"})]
    assert history.notes == []


def test_large_values_and_new_types_are_shown_or_named(start):
    shop = start()
    shop.run(f"""
        CREATE TYPE mood AS ENUM ('calm'); CREATE TYPE pair AS (one int);
        CREATE TABLE pages (body text, huge text, mood mood, pair pair);
        INSERT INTO pages VALUES ({LARGE.format(500)}, {LARGE.format(40_000)}, 'calm', '(1)')
    """)
    (body,) = shop.run("DELETE FROM pages RETURNING body")

    history = shop.history("pages", "body is not null", "mood=calm", only=("deleted",))
    assert changes_in(history) == [({"body": body, "mood": "calm"}, None)]
    assert history.entries[0].changes[0].unread == ["huge", "pair"]
    assert "huge and pair are not shown" in history.notes[-1]
    assert "TOAST" in reasons_at(shop.history("pages", "body>x"), history.entries[0].time)


def test_mistyped_values_are_explained_without_quoting_them(start):
    shop, progress = start("CREATE TABLE projects (id int, name text)"), Progress()
    shop.run("INSERT INTO projects VALUES (1, 'Apollo')")

    history = shop.history("projects", "name=apollo")
    with pytest.raises(JobFailed, match="without quotes"):
        shop.history("projects", "name='Apollo'")
    with pytest.raises(JobFailed, match='not valid for the column "id"') as failure:
        shop.history("projects", "id=secret", progress=progress)

    assert history.entries == []
    assert "case must match" in history.notes[0]
    assert "secret" not in f"{failure.value} {progress.log_tail.text()}"


def test_limits_keep_the_newest_and_say_what_is_left_out(start, monkeypatch):
    shop = start()
    monkeypatch.setattr(matches, "MAX_TRANSACTIONS", 3)
    ids = [str(score(shop, value)) for value in range(1, 6)]
    shop.run("UPDATE users SET id = 3 WHERE id = 2")

    history = shop.history("users", columns=("score",), where_new=["score<5"], limit=2)

    assert [entry.transaction for entry in history.entries] == ids[3:0:-1]
    assert scores(history) == [("2", "3"), ("3", "4")]
    assert [gap.only_values for gap in history.gaps] == [True, False]


def test_both_sides_of_a_gap_in_the_wal_are_listed(start):
    shop = start()
    for value in (1, 2):
        lost, lost_at = score(shop, value), shop.now()
        shop.admin("SELECT pg_switch_wal()")
        shop.store()
    WalFile.objects.filter(start_lsn__lte=lost.commit_lsn, end_lsn__gt=lost.commit_lsn).update(
        delete_after=Now()
    )
    assert base_backups.start(shop.server).result().status == "completed"
    score(shop, 3)

    history = shop.history("users", since=lost_at - timedelta(days=1))

    assert scores(history) == [("0", "1"), ("2", "3")]
    assert "outside the recovery window" in reasons_at(history, lost_at)
    assert "outside the recovery window" in reasons_at(history, history.since)


def test_new_partitions_are_followed_and_dropped_ones_are_reported(start):
    partition = "CREATE TABLE events_{0} PARTITION OF events FOR VALUES IN ({0})"
    shop = start(f"CREATE TABLE events (day int) PARTITION BY LIST (day); {partition.format(1)}")
    shop.run(f"{partition.format(2)}; INSERT INTO events VALUES (1), (2)")
    drop = shop.commit("DROP TABLE events_1")
    shop.run(partition.format(3))
    (missed_at,) = shop.run("INSERT INTO events VALUES (3) RETURNING clock_timestamp()")
    shop.run("DROP TABLE events_3")

    history = shop.history("events")

    assert changes_in(history) == [(None, {"day": "1"}), (None, {"day": "2"})]
    assert [gap.transaction for gap in history.gaps if gap.transaction] == [str(drop)]
    assert "had a partition" in reasons_at(history, missed_at)


def test_rows_from_before_a_refresh_swapped_its_database_in_are_hidden(start, source):
    shop, temporary = start(), f"pgbr_{'a' * 32}_{'b' * 8}"
    shop.admin(f"CREATE DATABASE {temporary} OWNER app TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'")
    shop.run("CREATE TABLE users AS SELECT 'secret' AS email", temporary)
    since = shop.pass_checkpoint()
    shop.run("UPDATE users SET email = chr(228)", temporary)
    until = shop.store()
    source.drop_database("shop")
    shop.admin(f"ALTER DATABASE {temporary} RENAME TO shop", "postgres")
    shop.run("DELETE FROM users")

    whole, during = shop.history("users"), shop.history("users", since=since, until=until)

    assert changes_in(whole) == [({"email": "ä"}, None)]
    assert during.entries == []
    assert all("refresh" in reasons_at(history, until) for history in (whole, during))


def test_requests_that_cannot_be_answered_are_refused(start, tmp_path):
    shop = start(f"{USERS}; CREATE UNLOGGED TABLE carts (); CREATE SCHEMA s; CREATE TABLE s.users ()")
    long_ago = shop.store() - timedelta(days=2)
    refusals = {
        HistoryQuery("carts"): "unlogged",
        HistoryQuery("user"): "no table 'user'",
        HistoryQuery("users"): "public.users and s.users",
        HistoryQuery("public.users", columns=("scor",)): "id and score",
        HistoryQuery("s.users", until=long_ago): "outside the recovery window",
    }
    for query, message in refusals.items():
        with pytest.raises(InvalidValue, match=message):
            check_history(shop.server, conninfo_for(shop.database), query, (), tmp_path)


def test_compressed_value_is_unchanged_and_null_is_no_empty_array(start):
    shop = start("""
        CREATE TABLE pages (body text, note text, tags text[]);
        INSERT INTO pages VALUES (repeat('hello ', 300), '', '{}'), ('a', '', NULL), ('b', '', '{}')
    """)
    shop.run("UPDATE pages SET note = repeat('x', 400); UPDATE pages SET body = 'c' WHERE length(body) = 1")

    assert changes_in(shop.history("pages", "tags={}", columns=("body",))) == [({"body": "b"}, {"body": "c"})]


def test_row_that_leaves_a_partition_is_deleted_from_it(start):
    shop = start("""
        CREATE TABLE events (day int) PARTITION BY LIST (day); CREATE TABLE rest PARTITION OF events DEFAULT;
        CREATE TABLE early PARTITION OF events FOR VALUES IN (1, 2); INSERT INTO events VALUES (1)
    """)
    shop.run("UPDATE events SET day = 9; INSERT INTO events VALUES (2)")

    assert changes_in(shop.history("early")) == [({"day": "1"}, None), (None, {"day": "2"})]


def test_label_of_a_dropped_enum_is_not_read(start):
    shop = start("CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE users AS SELECT 'calm'::mood")
    shop.run("ALTER TYPE mood ADD VALUE 'angry'")
    shop.run("UPDATE users SET mood = 'angry'")
    shop.run("ALTER TABLE users ALTER mood TYPE text; DROP TYPE mood")

    assert changes_in(shop.history("users")) == [({"mood": "calm"}, {})]


def test_rows_do_not_get_the_default_of_a_later_column(start):
    shop = start()
    shop.run("DELETE FROM users WHERE id = 2")
    until = shop.store()
    shop.run("ALTER TABLE users DROP score, ADD score int DEFAULT 7")

    selected = shop.history("users", "score=7", until=until)

    assert selected.entries == []
    assert "dropped after this period" in reasons_at(selected, until)
    assert changes_in(shop.history("users")) == [({"id": "2"}, None)]


def test_time_as_an_unlogged_or_another_table_is_incomplete(start):
    shop = start()
    shop.run("ALTER TABLE users SET UNLOGGED; CREATE TABLE notes AS TABLE users")
    since = shop.pass_checkpoint()
    shop.run("DELETE FROM users; DELETE FROM notes")
    until = shop.store()
    shop.run("ALTER TABLE users SET LOGGED")
    shop.run("CREATE TABLE next (); ALTER TABLE notes RENAME TO old; ALTER TABLE next RENAME TO notes")

    assert "unlogged" in reasons_at(shop.history("users", since=since, until=until), until)
    assert "another name" in reasons_at(shop.history("notes"), until)


ATTACH = "ALTER TABLE events ATTACH PARTITION other FOR VALUES IN (2)"


@pytest.mark.parametrize(
    ("before", "write", "after", "is_complete"),
    [
        (ATTACH, "INSERT INTO events VALUES (2)", "ALTER TABLE events DETACH PARTITION other", False),
        ("SELECT 1", "INSERT INTO other VALUES (2)", ATTACH, False),
        ("ALTER TABLE events DETACH PARTITION early", "INSERT INTO early VALUES (1)", "SELECT 1", False),
        (ATTACH, "INSERT INTO events VALUES (2)", "CREATE TABLE rest PARTITION OF events DEFAULT", True),
    ],
    ids=["detached later", "attached later", "detached earlier", "attached earlier"],
)
def test_partition_that_came_or_went_outside_the_period_is_reported(start, before, write, after, is_complete):
    shop = start("""
        CREATE TABLE events (day int) PARTITION BY LIST (day);
        CREATE TABLE early PARTITION OF events FOR VALUES IN (1)
    """)
    shop.run(f"CREATE TABLE other (LIKE events); {before}")
    since = shop.pass_checkpoint()
    shop.run(write)
    until = shop.store()
    shop.run(after)

    history = shop.history("events", since=since, until=until)

    assert history.is_complete == is_complete
    assert all("partition" in gap.reason for gap in history.gaps)
