"""A revert takes its values from the WAL alone where that is proven to be right, and otherwise replays it."""

import re
from collections import Counter
from uuid import uuid4

import pytest

from jobs.pitr.recovery import replay
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.repair import key_evidence
from jobs.repair.keys import sequence_log
from jobs.repair.sources.from_transaction import logged_rows
from jobs.repair.sources.from_transaction.without_replay import printing, reading
from jobs.runtime.interface import JobFailed
from jobs.target.names import temporary_database_name
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import sources
from tests.jobs.pitr.indexing import tools_of
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.streamed import assert_explains, current_xid

pytestmark = pytest.mark.slow
NOTES = """
CREATE TABLE notes (id int PRIMARY KEY, title text, body text);
ALTER TABLE notes ALTER body SET STORAGE EXTERNAL;
INSERT INTO notes VALUES (1, 'a', repeat('x', 9000)), (2, 'a', 'short');
"""
RETITLE = "UPDATE notes SET title = 'b' WHERE id = 1"
RETITLED = Counter([(b"1\ta\t" + b"x" * 9000, b"1\tb\t" + b"x" * 9000)])
TYPED = """
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TYPE inner_pair AS (a int, b int); CREATE TYPE outer_pair AS (pair inner_pair);
CREATE TABLE t (id int, mood mood, nested outer_pair[], at timestamptz);
INSERT INTO t VALUES (1, 'sad', ARRAY[ROW(ROW(1, 2))::outer_pair], '2020-01-01 00:00+00');
"""
CARDS = """
CREATE TABLE users (id serial PRIMARY KEY, name text, email text);
CREATE TABLE cards (number int PRIMARY KEY, owner int REFERENCES users);
"""
SIGN_UPS = "INSERT INTO users (name, email) SELECT '{0}' || n, n || '@{0}' FROM generate_series(1, {1}) n"


@pytest.fixture
def may_read_toast(repairs):
    repairs.shop.admin("GRANT pg_read_all_data TO app")
    yield
    repairs.shop.admin("REVOKE pg_read_all_data FROM app")


def find(shop, mistake, later="SELECT"):
    """Return a mistake's rows, having checked them against the tables just before and after it."""
    before = shop.snapshot()
    transaction = shop.commit(mistake)
    after = shop.snapshot()
    shop.run(later)
    found = shop.find_both_ways(transaction)
    assert_explains(found, before, after)
    return found


def test_neither_the_table_nor_the_earlier_wal_is_recovered_unless_the_user_asks(repairs, monkeypatch):
    shop = repairs.start(
        "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t SELECT generate_series(1, 9000), 0"
    )
    (path,) = shop.run("SELECT pg_relation_filepath('t')")
    earlier = shop.commit("UPDATE t SET v = 1")
    shop.admin("CHECKPOINT")
    mistake = shop.commit("UPDATE t SET v = 2 WHERE id = 7")
    recovered = []

    def watch(server, route, stop, opened=replay.opened):
        recovered.append(((server.data / path).exists(), stop.lsn >= earlier.commit_lsn))
        return opened(server, route, stop)

    monkeypatch.setattr(replay, "opened", watch)
    assert repairs.repair(*each(mistake), "--preview").repair["replay_notice"] is None
    assert recovered == [(False, False)]

    recovered.clear()
    forced = repairs.repair(*each(mistake), "--preview", "--replay")
    assert set(recovered) == {(True, True)}
    cost = r"downloads about [\d.]+ \w+, unpacks [\d.]+ \w+ and applies [\d.]+ \w+ of WAL"
    assert re.search(rf"you asked for one\. The replay {cost}", forced.repair["replay_notice"])
    assert "Only a new revert" in repairs.enqueue(f"--apply={forced.id}", "--replay").err
    repairs.repair(f"--apply={forced.id}")
    assert shop.run("SELECT DISTINCT v FROM t") == [1]


def test_migrations_between_the_base_backup_and_the_mistake_need_no_replay(repairs):
    shop = repairs.start(NOTES + TYPED)
    shop.run("""
        CREATE TYPE size AS ENUM ('s', 'größer'); CREATE DOMAIN code AS char(3);
        ALTER TYPE mood RENAME VALUE 'sad' TO 'blue';
        ALTER TABLE notes DROP body, ADD size size DEFAULT 'größer', ADD code code DEFAULT 'a',
            ADD "100% {odd}" text[] DEFAULT ARRAY['it''s', NULL, E'\\\\%s'], ADD empty text DEFAULT '',
            ADD at timestamptz DEFAULT '2020-01-01 12:00+02', ADD bits bit(3) DEFAULT '101', ADD plain int;
        CREATE TABLE parts (id int, gone uuid, twice bigint GENERATED ALWAYS AS (id * 2) STORED, ok bool)
            PARTITION BY LIST (id);
        CREATE TABLE part_1 PARTITION OF parts FOR VALUES IN (1);
        INSERT INTO parts VALUES (1, gen_random_uuid(), DEFAULT, true);
        ALTER TABLE parts DROP gone;
        CREATE TABLE part_2 (ok bool, id int, twice bigint GENERATED ALWAYS AS (id * 2) STORED);
        ALTER TABLE parts ATTACH PARTITION part_2 FOR VALUES IN (2)""")

    found = find(shop, "UPDATE notes SET empty = NULL; DELETE FROM t; UPDATE parts SET id = 2")

    assert found.replay_notice == ""
    assert found.pairs("parts") == Counter([(b"1\tt", b"2\tt")])


@pytest.mark.parametrize(
    ("later", "reason"),
    [
        ("SET TimeZone = UTC; ALTER TABLE t ALTER at TYPE timestamp", "public.t may have been altered"),
        ("ALTER TYPE inner_pair DROP ATTRIBUTE b", "public.inner_pair may have been altered"),
        ("VACUUM FULL t", "has since been rewritten"),
        ("ALTER SCHEMA public RENAME TO other", "the schema other"),
    ],
)
def test_a_later_change_of_a_definition_causes_a_replay(repairs, later, reason):
    assert reason in find(repairs.start(TYPED), "DELETE FROM t", later).replay_notice


def test_a_rename_with_an_older_id_and_a_later_commit_causes_a_replay(repairs):
    shop = repairs.start(TYPED)
    with shop.connect() as migration:
        migration.execute("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'")
        shop.admin("CHECKPOINT")
        mistake = shop.commit("DELETE FROM t")

    found = shop.find_both_ways(mistake)

    assert "public.mood may have been altered" in found.replay_notice
    assert [row.split(b"\t")[1] for row in found.old["t"].values()] == [b"sad"]


@pytest.mark.parametrize(
    "migration",
    [
        "ALTER TYPE inner_pair ADD ATTRIBUTE c int; UPDATE t SET nested[1].pair.c = 3",
        "ALTER TABLE t ADD name regclass DEFAULT 't'; ALTER TABLE t RENAME TO u; CREATE VIEW t AS TABLE u",
    ],
)
def test_a_type_that_the_base_backup_would_print_differently_causes_a_replay(repairs, migration):
    shop = repairs.start(TYPED)
    shop.run(migration)
    assert "cannot print the type" in find(shop, "DELETE FROM t").replay_notice


def test_a_mistake_that_writes_a_catalog_is_replayed(repairs):
    found = find(repairs.start(NOTES), "DELETE FROM notes; COMMENT ON TABLE notes IS 'empty'")
    assert "changed a definition" in found.replay_notice


def test_rows_of_a_set_that_reuse_a_position_keep_their_own_values(repairs):
    shop = repairs.start("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (0)")
    first = shop.commit("INSERT INTO t VALUES (1)")
    position = shop.run("DELETE FROM t WHERE id = 1 RETURNING ctid")
    shop.run("VACUUM t")
    second = shop.commit("INSERT INTO t VALUES (2)")
    assert shop.run("SELECT ctid FROM t WHERE id = 2") == position

    found = shop.find_both_ways(first, second)

    assert found.replay_notice == ""
    assert found.pairs("t") == Counter([(None, b"2")])


def test_both_ways_split_a_set_with_large_values_and_other_writers_alike(repairs, may_read_toast):
    shop = repairs.start(NOTES)
    first = shop.commit("UPDATE notes SET title = 'b'; INSERT INTO notes VALUES (3, 'a', repeat('z', 9000))")
    shop.run("UPDATE notes SET body = repeat('y', 9000) WHERE id = 2")
    shop.admin("CHECKPOINT")
    second = shop.commit("UPDATE notes SET title = 'c'; DELETE FROM notes WHERE id > 1")
    assert shop.find_both_ways(first, second).replay_notice == ""


def test_a_column_whose_name_another_has_taken_must_be_mapped(repairs):
    shop = repairs.start(NOTES)
    mistake = shop.commit("UPDATE notes SET title = 'b' WHERE id = 2")
    shop.run("""
        ALTER TABLE notes ADD title_new text; UPDATE notes SET title_new = title;
        ALTER TABLE notes RENAME title TO title_old; ALTER TABLE notes RENAME title_new TO title""")
    assert "`--map-column public.notes.title=title`" in repairs.attempt(*each(mistake)).error
    repairs.repair(*each(mistake), "--map-column=public.notes.title=title")
    assert shop.run("SELECT title || title_old FROM notes WHERE id = 2") == ["ab"]


def test_the_first_needed_row_can_be_the_second_of_its_record(repairs):
    shop = repairs.start("CREATE TABLE t (note text)")
    with shop.connect() as session:
        with session.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write(f"gone\n{'x' * 190}\n")  # The first byte of the record's length is no valid length.
        session.execute("DELETE FROM t WHERE note = 'gone'")
        mistake = shop.finish(session)
    assert shop.find_both_ways(mistake).replay_notice == ""


def test_only_an_unchanged_large_value_needs_the_advised_role(repairs, request):
    shop = repairs.start(NOTES)
    mistake = shop.commit(RETITLE)
    assert "`GRANT pg_read_all_data TO app`" in shop.find_both_ways(mistake).replay_notice
    assert find(shop, "UPDATE notes SET body = repeat('y', 9000) WHERE id = 2").replay_notice == ""

    request.getfixturevalue("may_read_toast")
    found = shop.find_both_ways(mistake)

    assert found.replay_notice == ""
    assert found.pairs("notes") == RETITLED


def test_a_large_value_that_is_gone_causes_a_replay(repairs, may_read_toast):
    found = find(repairs.start(NOTES), RETITLE, "UPDATE notes SET body = NULL")
    assert "lacks some of their values" in found.replay_notice


def test_a_later_large_value_with_the_same_id_is_not_taken_for_the_old_one(repairs, may_read_toast):
    shop = repairs.start(NOTES)
    (toast,) = shop.run("SELECT reltoastrelid::regclass::text FROM pg_class WHERE relname = 'notes'")
    value_ids = shop.run(f"SELECT DISTINCT chunk_id FROM {toast}")
    mistake = shop.commit(RETITLE)
    shop.run("UPDATE notes SET body = NULL")
    shop.run("VACUUM notes")
    shop.store()
    shop.store = lambda: None  # Setting the next OID back, as a wraparound does, leaves a gap in the WAL.
    shop.source.stop("fast")
    cluster = shop.source.cluster
    tools_of(shop.source).run("pg_resetwal", f"-o{value_ids[0]}", str(cluster.data), account=cluster.account)
    shop.source.start()
    shop.run("UPDATE notes SET body = repeat('y', 9000) WHERE id = 2")
    assert shop.run(f"SELECT DISTINCT chunk_id FROM {toast}") == value_ids

    found = shop.find_both_ways(mistake)

    assert "lacks some of their values" in found.replay_notice
    assert found.pairs("notes") == RETITLED


def test_a_locked_toast_table_causes_a_replay_instead_of_a_wait(repairs, may_read_toast):
    shop = repairs.start(NOTES)
    mistake = shop.commit(RETITLE)
    with shop.connect() as migration:
        migration.execute("REINDEX TABLE notes")
        found = shop.find_both_ways(mistake)
    assert "lock" in found.replay_notice
    assert found.pairs("notes") == RETITLED


def test_many_rows_are_replayed_only_if_the_table_and_the_earlier_wal_are_small(repairs, monkeypatch):
    monkeypatch.setattr(reading, "MANY_ROWS", 100)
    shop = repairs.start("CREATE TABLE t AS SELECT generate_series(1, 30000) AS id")
    assert find(shop, "DELETE FROM t WHERE id <= 200").replay_notice == ""
    assert "that is quicker" in find(shop, "DELETE FROM t").replay_notice


def test_too_many_large_values_cause_a_replay(repairs, monkeypatch):
    monkeypatch.setattr(logged_rows, "MAX_CHUNKS", 4)
    assert "too many large values" in find(repairs.start(NOTES), "DELETE FROM notes").replay_notice


def test_a_failure_of_the_decoder_causes_a_replay_and_shows_no_value(repairs, monkeypatch):
    monkeypatch.setattr(printing, "_value", lambda *_: "('secret' || (r.value).c1)::int")
    mistake = repairs.start(NOTES).commit("DELETE FROM notes")
    notice = repairs.repair(*each(mistake), "--preview").repair["replay_notice"]
    assert "SQLSTATE 22P02" in notice
    assert "secret" not in notice


def test_missing_page_images_cause_a_replay(repairs):
    shop = repairs.start(NOTES)
    sources.configure(shop.source, full_page_writes="off")
    try:
        shop.admin("CHECKPOINT")
        assert "lacks some of their values" in find(shop, "DELETE FROM notes WHERE id = 2").replay_notice
    finally:
        sources.configure(shop.source, full_page_writes="on")


def test_a_database_that_is_newer_than_the_base_backup_is_replayed(repairs):
    shop = repairs.start("SELECT")
    shop.run("CREATE DATABASE other")
    shop.run(NOTES, "other")
    found = shop.find_both_ways(shop.commit(RETITLE, "other"), database="other")
    assert "newer than the base backup" in found.replay_notice
    assert found.pairs("notes") == RETITLED


def test_a_database_that_had_a_temporary_name_at_the_commit_is_refused(repairs):
    shop = repairs.start(NOTES)
    name = temporary_database_name(uuid4(), uuid4())
    shop.admin(f'ALTER DATABASE shop RENAME TO "{name}"', "postgres")
    with shop.connect(name) as session:
        session.execute("DELETE FROM notes")
        xid = current_xid(session)
    shop.admin(f'ALTER DATABASE "{name}" RENAME TO shop', "postgres")
    with pytest.raises(JobFailed, match="may not be scrubbed"):
        shop.find_both_ways(shop.id_of(xid, shop.follower.lsn))


@pytest.mark.parametrize("is_idle", [True, False])
@pytest.mark.parametrize("newcomers", [2, 50])
def test_a_parents_sequence_that_was_set_back_gives_no_row_to_a_stranger(repairs, is_idle, newcomers):
    shop = repairs.start(CARDS)
    shop.run(f"{SIGN_UPS.format('old', 3)}; INSERT INTO cards SELECT id, id FROM users")
    if is_idle:
        shop.admin("CHECKPOINT")
    mistake = shop.commit("DELETE FROM cards")
    shop.run("DELETE FROM users; SELECT setval('users_id_seq', 1, false)")
    shop.run(SIGN_UPS.format("new", newcomers))

    job = repairs.repair(*each(mistake), "--skip-conflicts")

    assert shop.run("TABLE cards") == []
    assert bool(job.repair["replay_notice"]) == (is_idle and newcomers == 2)


def test_an_idle_sequence_that_has_moved_on_is_not_suspected(repairs, monkeypatch):
    shop = repairs.start(f"{CARDS} {SIGN_UPS.format('old', 3)}; INSERT INTO cards SELECT id, id FROM users")
    mistake = shop.commit("DELETE FROM cards")
    shop.run(SIGN_UPS.format("new", 200))
    monkeypatch.delattr(key_evidence, "recover_states")

    assert repairs.repair(*each(mistake)).repair["replay_notice"] is None
    assert shop.run("SELECT owner FROM cards ORDER BY 1") == [1, 2, 3]


def give_two_ids_to_newcomers(shop):
    shop.run("DELETE FROM users WHERE id > 3; SELECT setval('users_id_seq', max(id)) FROM users")
    shop.run(SIGN_UPS.format("new", 2))


@pytest.mark.parametrize("way", [[], ["--replay"]], ids=["wal", "replay"])
def test_a_parent_that_only_a_columns_name_refers_to_is_checked_for_strangers(repairs, way):
    shop = repairs.start(CARDS.replace("owner int REFERENCES users", "user_id int"))
    shop.run(f"{SIGN_UPS.format('old', 5)}; INSERT INTO cards SELECT id, id FROM users")
    shop.admin("CHECKPOINT")
    mistake = shop.commit("DELETE FROM cards")
    give_two_ids_to_newcomers(shop)
    job = repairs.repair(*each(mistake), "--skip-conflicts", *way)
    assert bool(job.repair["replay_notice"]) == bool(way)
    assert shop.run("SELECT user_id FROM cards ORDER BY 1") == [1, 2, 3]


def test_a_row_from_between_the_commits_does_not_pass_to_a_stranger(repairs):
    shop = repairs.start(CARDS)
    shop.run(f"{SIGN_UPS.format('old', 5)}; INSERT INTO cards VALUES (1, 1)")
    shop.admin("CHECKPOINT")
    first = shop.commit("DELETE FROM cards")
    shop.run("INSERT INTO cards VALUES (5, 5)")
    second = shop.commit("DELETE FROM cards")
    give_two_ids_to_newcomers(shop)
    assert repairs.repair(*each(first, second), "--skip-conflicts").repair["replay_notice"] is None
    assert shop.run("SELECT owner FROM cards") == [1]


@pytest.mark.parametrize("users_in_backup", [3, 500])
def test_a_user_who_signed_up_between_the_commits_is_no_stranger(repairs, users_in_backup):
    shop = repairs.start(CARDS + SIGN_UPS.format("old", users_in_backup))
    give_two_ids_to_newcomers(shop)
    shop.run("INSERT INTO cards VALUES (1, 1)")
    shop.admin("CHECKPOINT")
    first = shop.commit("DELETE FROM cards")
    shop.run(f"{SIGN_UPS.format('later', 50)}; INSERT INTO cards VALUES (50, 50)")
    second = shop.commit("DELETE FROM cards")
    job = repairs.repair(*each(first, second))
    assert job.repair["replay_notice"] is None
    assert shop.run("SELECT owner FROM cards ORDER BY 1") == [1, 50]


def lose_the_first_users_card(repairs):
    shop = repairs.start(CARDS)
    shop.run(f"{SIGN_UPS.format('old', 500)}; INSERT INTO cards VALUES (1, 1)")
    shop.admin("CHECKPOINT")
    return shop, shop.commit("DELETE FROM cards")


def reuse_the_users_keys(shop):
    shop.admin("SELECT pg_switch_wal()")
    shop.run(f"DELETE FROM users; SELECT setval('users_id_seq', 1, false); {SIGN_UPS.format('new', 3)}")


def test_a_sequence_that_went_back_beyond_the_searched_wal_gives_no_row_to_a_stranger(repairs, monkeypatch):
    shop, mistake = lose_the_first_users_card(repairs)
    monkeypatch.setattr(sequence_log, "MAX_WAL_BYTES", 0)
    reuse_the_users_keys(shop)
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run("TABLE cards") == []


def test_a_sequence_that_went_back_long_after_the_preview_gives_no_row_to_a_stranger(repairs, monkeypatch):
    shop, mistake = lose_the_first_users_card(repairs)
    preview = repairs.repair(*each(mistake), "--preview")
    assert not preview.repair["replay_notice"]
    monkeypatch.setattr(sequence_log, "MAX_WAL_BYTES", 0)
    reuse_the_users_keys(shop)
    repairs.repair("--apply", preview.id, "--skip-conflicts")
    assert shop.run("TABLE cards") == []


def test_a_sequence_that_went_back_in_unstored_wal_gives_no_row_to_a_stranger(repairs, monkeypatch):
    monkeypatch.setattr(sequence_log, "wait_until_stored", wait_until_stored)
    shop, mistake = lose_the_first_users_card(repairs)
    repairs.enqueue(*each(mistake), "--skip-conflicts")
    reuse_the_users_keys(shop)
    assert run_queued().status == "completed"
    assert shop.run("TABLE cards") == []
