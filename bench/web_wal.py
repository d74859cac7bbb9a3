"""A streamed server with the WAL of a small web application, and a bug that strikes twelve times.

Each request updates a session, a user and an article's view count, and inserts an event. Every second one
also passes a job through a queue table. Articles have compressed bodies, and there are 86 tables.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import datetime

import psycopg

from bench.instance import Instance
from bench.pgbench_wal import POSITION
from bench.processes import MB
from jobs.repair.engine.model.nearby import MARGIN_SECONDS

MISTAKES = 12
REQUESTS_PER_CHECKPOINT = 2500
PAUSE_SECONDS = MARGIN_SECONDS + 0.5  # A day's traffic is written in minutes, so it would all be nearby.
WRONG_NAME = "Withdrawn Member"
CREATE = """
CREATE TABLE users (id bigint PRIMARY KEY, name text, email text UNIQUE, password text, seen_at timestamptz);
INSERT INTO users SELECT n, 'Member ' || n, 'm' || n || '@example.com', md5(n::text), now()
FROM generate_series(1, 2000) n;
CREATE TABLE sessions (key text PRIMARY KEY, user_id bigint REFERENCES users, data text, expires timestamptz);
INSERT INTO sessions SELECT md5(n::text), n, repeat(md5(n::text), 4), now() FROM generate_series(1, 2000) n;
CREATE TABLE articles (id bigint PRIMARY KEY, title text, body text, views int, edited_at timestamptz);
INSERT INTO articles SELECT n, 'Article ' || n, (
    SELECT string_agg('Paragraph ' || p || ' of article ' || n || ' is about the harbour’s ferries. ', '')
    FROM generate_series(1, 70) p), 0, now()
FROM generate_series(1, 1000) n;
CREATE TABLE events (
    id bigserial PRIMARY KEY, user_id bigint REFERENCES users, path text, details jsonb, at timestamptz);
CREATE INDEX ON events (user_id, at);
CREATE TABLE queue (id bigserial PRIMARY KEY, task text, arguments jsonb, state text, run_at timestamptz);
CREATE INDEX ON queue (state, run_at);
DO $$ BEGIN FOR n IN 1..81 LOOP
    EXECUTE format('CREATE TABLE quiet_%s (id serial PRIMARY KEY, name text, note text)', n);
END LOOP; END $$;
CREATE PROCEDURE serve(requests int) LANGUAGE plpgsql AS $$
DECLARE member bigint; article bigint; job bigint;
BEGIN FOR n IN 1..requests LOOP
    member := 13 + floor(random() * 1988);
    article := 1 + floor(random() * 1000);
    UPDATE sessions SET expires = now() + '1 day' WHERE key = md5(member::text);
    UPDATE users SET seen_at = now() WHERE id = member;
    UPDATE articles SET views = views + 1 WHERE id = article;
    INSERT INTO events (user_id, path, details, at)
    VALUES (member, '/articles/' || article, jsonb_build_object('request', md5(random()::text)), now());
    IF n % 2 = 0 THEN
        INSERT INTO queue (task, arguments, state, run_at)
        VALUES ('send_digest', jsonb_build_object('user', member), 'queued', now()) RETURNING id INTO job;
        COMMIT;
        UPDATE queue SET state = 'running' WHERE id = job;
        COMMIT;
        DELETE FROM queue WHERE id = job;
    END IF;
    COMMIT;
END LOOP; END $$
"""  # noqa: RUF001  # Editors put in such apostrophes.


@dataclass(frozen=True)
class Day:
    """The WAL that was written. The last mistake is its last commit."""

    start_lsn: int
    end_lsn: int
    since: datetime
    until: datetime


def write_day(instance: Instance, url: str, size: int) -> Day:
    """Write `size` MB of WAL, all of which the server keeps. The mistakes rename the users 1 to 12."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(CREATE)
        conn.execute(f"ALTER SYSTEM SET wal_keep_size = '{size + 2000}MB'")
        conn.execute("ALTER SYSTEM SET full_page_writes = on")
        conn.execute("SELECT pg_reload_conf()")
        conn.execute("SELECT setseed(0)")
        instance.protect(url)
        ((start_lsn, since),) = conn.execute(POSITION)
        lsn = start_lsn
        for mistake in range(1, MISTAKES + 1):
            while lsn - start_lsn < size * MB * mistake / MISTAKES:
                conn.execute("CHECKPOINT")
                conn.execute(f"CALL serve({REQUESTS_PER_CHECKPOINT})")
                conn.execute("VACUUM queue, articles")
                ((lsn, _),) = conn.execute(POSITION)
            time.sleep(PAUSE_SECONDS)
            conn.execute("UPDATE users SET name = %s WHERE id = %s", [WRONG_NAME, mistake])
            time.sleep(PAUSE_SECONDS)
        ((end_lsn, until),) = conn.execute(POSITION)
    return Day(start_lsn, end_lsn, since, until)
