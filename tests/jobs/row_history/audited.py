"""Seeded writers on a table whose audit trigger records what a history must list."""

import random
from collections import Counter
from contextlib import suppress

import psycopg

SCHEMA = """
CREATE EXTENSION hstore;
CREATE TYPE mood AS ENUM ('müde', 'froh');
CREATE TYPE place AS (street text, number int);
CREATE DOMAIN amount AS numeric(12, 2) CHECK (VALUE > -1000000);
CREATE TABLE items (
    id int, shelf smallint, flag bool, name varchar(300), price amount, mood mood, seen timestamptz,
    tags text[], home place, extra hstore, body text, weight float8, document jsonb, PRIMARY KEY (id, shelf)
) PARTITION BY LIST (shelf);
CREATE TABLE items_0 PARTITION OF items FOR VALUES IN (0);
CREATE TABLE items_1 (gone bigint, LIKE items);
ALTER TABLE items_1 DROP gone, DROP flag, ADD flag bool;
ALTER TABLE items ATTACH PARTITION items_1 FOR VALUES IN (1);
INSERT INTO items (id, shelf, name) SELECT n, n % 2, 'Größe ' || n FROM generate_series(1, 1000) n;
CREATE TABLE audit (number serial, xid xid8 DEFAULT pg_current_xact_id(), verb text, old jsonb, new jsonb);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO audit (verb, old, new) VALUES (left(current_query(), 6),
        CASE WHEN TG_OP <> 'INSERT' THEN hstore_to_jsonb(hstore(OLD)) END,
        CASE WHEN TG_OP <> 'DELETE' THEN hstore_to_jsonb(hstore(NEW)) END);
    RETURN NULL;
END $$;
CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON items FOR EACH ROW EXECUTE FUNCTION audit()
"""
RANDOM_TEXT = "(SELECT string_agg(md5((n + {n})::text), '') FROM generate_series(1, 120) n)"
ASSIGNMENTS = [
    "name = repeat('ä', {n} % 300)",
    "name = NULL, flag = {n} % 2 = 0",
    "price = {n} / 7.0, weight = {n} / 7.0",
    "mood = (enum_range(NULL::mood))[{n} % 4]",
    "seen = clock_timestamp(), tags = ARRAY['ß', NULL, '{n}']",
    "home = ('Straße', {n}), extra = hstore('k', '{n}')",
    "document = jsonb_build_object('n', {n})",
    f"body = {RANDOM_TEXT}",
    f"body = repeat('é', 20000) || {RANDOM_TEXT}",
    "body = repeat('é', 3000 + {n})",
    "body = body || ''",
    "body = NULL",
    "shelf = 1 - shelf",
    "id = id + 3000",
]
STATEMENTS = [
    *(f"UPDATE items SET {one} WHERE id BETWEEN {{n}} AND {{n}} + 5" for one in ASSIGNMENTS),
    *["DELETE FROM items WHERE id BETWEEN {n} AND {n} + 5"] * 2,
    "DELETE FROM items WHERE id < 0",
    "INSERT INTO items (id, shelf) VALUES (-1, 0) ON CONFLICT (id, shelf) DO UPDATE SET price = {n}",
    *["INSERT INTO items (id, shelf) SELECT generate_series({n}, {n} + 9), 1 ON CONFLICT DO NOTHING"] * 4,
    "SELECT FROM items WHERE id = {n} FOR UPDATE",
    "COPY items (id, shelf, name) FROM STDIN",
]
EXPECTED = (psycopg.IntegrityError, psycopg.errors.LockNotAvailable, psycopg.errors.SerializationFailure)
AUDIT = """
SELECT xid::text::bigint, pg_xact_commit_timestamp(xid::xid), verb, old, new FROM audit ORDER BY xid, number
"""


def write(url, seed, done):
    """Write until the event is set, or the server is gone."""
    draw = random.Random(seed)  # noqa: S311
    with suppress(psycopg.OperationalError), psycopg.connect(url, autocommit=True) as conn:
        conn.execute("SET lock_timeout = '50ms'")
        while not done.is_set():
            try:
                run_transaction(conn, draw)
            except EXPECTED:
                conn.execute("ROLLBACK")
            if draw.random() < 0.01:
                conn.execute(draw.choice(["VACUUM (SKIP_LOCKED) items", "CHECKPOINT"]))


def run_transaction(conn, draw):
    conn.execute("BEGIN")
    for _ in range(draw.randint(1, 6)):
        has_savepoint, statement = draw.random() < 0.3, draw.choice(STATEMENTS)
        if has_savepoint:
            conn.execute("SAVEPOINT step")
        if statement.startswith("COPY"):
            with conn.cursor().copy(statement) as copy:
                for number in draw.sample(range(10**6, 10**9), draw.randint(1, 40)):
                    copy.write_row((number, 0, "ö" * (number % 7)))
        else:
            conn.execute(statement.format(n=draw.randint(1, 1000)))
        if has_savepoint:
            conn.execute(draw.choice(["RELEASE step", "ROLLBACK TO step"]))
    verb = draw.choice(["COMMIT"] * 5 + ["ROLLBACK"])
    if draw.random() < 0.1:
        name = draw.getrandbits(64)
        conn.execute(f"PREPARE TRANSACTION '{name}'")
        verb += f" PREPARED '{name}'"
    conn.execute(verb)


def audited_changes(url):
    """Return each change's transaction, time and whole rows. A move fires the trigger twice."""
    found = []
    with psycopg.connect(url, client_encoding="UTF8") as conn:
        for xid, time, verb, old, new in conn.execute(AUDIT):
            is_move = verb == "UPDATE" and old is None
            found.append((xid, time, found.pop()[2] if is_move else old, new))
    return found


def assert_lists(history, audited):
    expected = Counter()
    for xid, time, old, new in audited:
        row = old or new
        changed = [name for name in row if not (old and new) or old[name] != new[name]]
        expected[xid, time, _some(row, ["id", "shelf"]), _some(old, changed), _some(new, changed)] += 1
    listed = Counter()
    for entry in history.entries:
        assert entry.counts == Counter(change.kind for change in entry.changes)
        for change in entry.changes:
            sides = (_some(side, side) for side in (change.key, change.old, change.new))
            listed[int(entry.transaction.split("-")[2]), entry.time, *sides] += 1
    for gap in history.gaps:  # Only the moments after the promotion may be incomplete.
        assert "failover" in gap.reason, gap
        print(f"Incomplete for {gap.end - gap.start} after the failover")
        for changes in (expected, listed):
            for change in list(changes):
                if gap.start <= change[1] <= gap.end:
                    del changes[change]
    assert expected
    missing, extra = sorted(map(str, expected - listed)), sorted(map(str, listed - expected))
    assert expected == listed, "\n".join(
        [f"{len(missing)} missing", *missing[:3], f"{len(extra)} extra", *extra[:3]]
    )


def _some(row, names):
    return None if row is None else tuple(sorted((name, row[name]) for name in names))
