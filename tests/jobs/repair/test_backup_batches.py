"""A repair from a backup passes a table through the target in batches, and keeps only what matters."""

import pytest

from jobs.repair.checks import disk_check
from jobs.repair.engine.keys import reissued_keys
from jobs.repair.sources.from_backup import added_rows, batches
from jobs.repair.sources.from_backup.progress import ComparisonProgress
from jobs.target.tables.transaction import Transaction
from tests.jobs.repair.backups import enqueue, failure, repair, warned
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

pytestmark = pytest.mark.slow

BANK = r"""
CREATE TABLE accounts (id serial PRIMARY KEY, owner text, filler text);
CREATE TABLE entries (id int PRIMARY KEY, account_id int REFERENCES accounts ON DELETE CASCADE, filler text);
INSERT INTO accounts (owner, filler)
SELECT 'Owner ' || md5(n::text), repeat(md5(n::text), 30) || E'表\n\\.\n;''\\'
FROM generate_series(1, 2000) n;
INSERT INTO entries SELECT 2001 - id, id, filler FROM accounts;
"""
OWNER_1900 = "SELECT owner FROM accounts WHERE id = 1900"
BOTH = ["--table=accounts", "--table=entries"]
TEMPORARY_BYTES = """
SELECT sum((pg_stat_file(folder || name, true)).size)
FROM (SELECT 'base/' || oid || '/' FROM pg_database WHERE datname = current_database()) AS d (folder),
    pg_ls_dir(folder) AS name
WHERE name ~ '^t[0-9]'
"""


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(batches, "BATCH_BYTES", 300_000)


def watch_disk(live, monkeypatch):
    """Return a list that gets the size of the temporary tables' files after each load."""
    sizes = []
    run = Transaction.run

    def measured(*arguments):
        run(*arguments)
        sizes.extend(live.ask(TEMPORARY_BYTES))

    monkeypatch.setattr(Transaction, "run", measured)
    return sizes


@pytest.mark.parametrize(
    ("flags", "conditions"),
    [
        ({}, []),
        ({"format": "directory"}, ["--where=accounts.id>0"]),
        ({"format": "tar", "encoding": "SJIS"}, ["--where=accounts.id=7", "--where=accounts.id=1900"]),
        ({"inserts": True, "encoding": "SJIS"}, []),
    ],
)
def test_server_never_holds_a_whole_table(make_live, monkeypatch, flags, conditions):
    live = make_live(BANK, flags=flags)
    before = live.rows()
    live.run("DELETE FROM accounts WHERE id IN (7, 1900)")
    sizes = watch_disk(live, monkeypatch)
    repair(live, *BOTH, *conditions)
    assert live.rows() == before
    assert max(sizes) < live.ask("SELECT pg_table_size('accounts')")[0] / 2


def test_values_of_a_renamed_column_return_from_every_batch_with_progress(make_live, monkeypatch):
    live = make_live(BANK)
    before = live.rows()
    live.run("ALTER TABLE accounts RENAME owner TO holder; UPDATE accounts SET holder = ''")
    shares = []
    advance = ComparisonProgress.advance

    def recorded(progress, size):
        advance(progress, size)
        shares.append(progress.snapshot()["share"])

    monkeypatch.setattr(ComparisonProgress, "advance", recorded)
    repair(live, "--table=accounts", "--column=holder", "--map-column=owner=holder")
    assert live.rows() == before
    assert shares == sorted(set(shares))
    assert shares[0] < 0.3
    assert shares[-1] > 0.7


def test_typed_values_are_checked_against_every_batch(make_live):
    live = make_live(BANK)
    before = live.rows()
    (owner,) = live.ask(OWNER_1900)
    live.run("DELETE FROM accounts WHERE id = 1900")
    assert "Upper and lower case" in failure(live, *BOTH, f"--where=owner<>{owner.lower()}").error
    repair(live, *BOTH, f"--where=owner = {owner}")
    assert live.rows() == before


def test_key_that_two_batches_had_is_refused(make_live):
    live = make_live(
        f"{BANK} ALTER TABLE entries DROP CONSTRAINT entries_pkey; INSERT INTO entries VALUES (2000, 9)"
    )
    live.run("DELETE FROM entries WHERE filler IS NULL; ALTER TABLE entries ADD PRIMARY KEY (id)")
    assert "not unique in the source" in failure(live, "--table=entries", "--column=account_id").error


def test_row_that_was_saved_under_another_key_is_found_among_many(make_live, monkeypatch):
    monkeypatch.setattr(added_rows, "MAX_CANDIDATES", 10)
    live = make_live(BANK)
    live.run("UPDATE entries SET id = -1 WHERE id = 500")
    options = "--table=entries", "--where=id=500"
    assert "--allow-duplicates" in failure(live, *options).error
    assert "resemble 1 inserted row" in warned(repair(live, *options, "--allow-duplicates"))


def test_condition_on_an_integer_sends_few_rows_and_keeps_the_checks(make_live, monkeypatch):
    monkeypatch.setattr(added_rows, "MAX_CANDIDATES", 10)
    live = make_live("""CREATE TABLE visits (note text, shop int, id serial PRIMARY KEY);
        INSERT INTO visits SELECT E'a\\tb' || n % 7, nullif(n % 9000, 0) FROM generate_series(1, 40000) n""")
    before = live.rows()
    live.run("DELETE FROM visits WHERE shop = 42 OR shop IS NULL")
    sizes = watch_disk(live, monkeypatch)
    assert "duplicates" not in warned(repair(live, "--table=visits", "--where=shop=+042"))
    assert live.ask("SELECT count(*) FROM visits WHERE shop = 42") == [5]
    assert max(sizes[1:]) < sizes[0] / 2
    repair(live, "--table=visits", "--where=shop=42", "--where=shop is null")
    assert live.rows() == before
    # Only the last rows show that the sequence is behind an old key.
    live.run("SELECT setval('visits_id_seq', 39990); UPDATE visits SET note = 'other' WHERE id = 20000")
    assert "taken its key" in failure(live, "--table=visits", "--where=id=20000", "--column=note").error


def test_only_the_digests_of_the_needed_parents_are_loaded(make_live, monkeypatch):
    monkeypatch.setattr(reissued_keys, "MAX_WHOLE_BYTES", 0)
    live = make_live(BANK)
    live.run("""DELETE FROM accounts WHERE id >= 1900; DELETE FROM entries WHERE account_id = 1500;
        SELECT setval('accounts_id_seq', 1899); INSERT INTO accounts (owner) VALUES ('a stranger')""")
    loaded = []
    load = reissued_keys.load_conditions

    def counted(session, changes):
        conditions = load(session, changes)
        (reissued,) = changes.reissued
        loaded.extend(session.execute(f"SELECT count(digests) FROM pgbr_digests_{reissued.oid}").fetchone())
        return conditions

    monkeypatch.setattr(reissued_keys, "load_conditions", counted)
    sizes = watch_disk(live, monkeypatch)
    repair(live, "--table=entries", "--where=account_id=1500", "--where=account_id=1900", "--skip-conflicts")
    assert live.ask("SELECT account_id FROM entries WHERE account_id IN (1500, 1900)") == [1500]
    assert max(loaded) < 100
    assert max(sizes) < live.ask("SELECT pg_table_size('accounts')")[0] / 2


def test_check_names_a_table_that_is_needed_whole_with_its_size(make_live, monkeypatch):
    monkeypatch.setattr(disk_check, "MIN_BYTES", 2**20)
    live = make_live(f"{BANK} ANALYZE accounts")

    def warns(*arguments):
        said = enqueue(live, "--preview", *arguments)
        assert said.code == 0, said.err
        return "all rows of public.accounts (2." in said.out + said.err

    assert not warns(*BOTH, "--where=accounts.id=7")
    assert warns(*BOTH, "--where=accounts.id=7", "--until=now")
    live.run("ALTER TABLE accounts DROP owner")
    assert warns("--table=accounts", "--column=owner")
    assert not warns("--table=accounts", "--column=owner", "--where=id=7")
    live.run("TRUNCATE accounts, entries RESTART IDENTITY")
    assert warns(*BOTH, "--where=accounts.id=7")
    assert not warns("--table=accounts", "--where=id=7")
