"""A minimal queue that serves as the upper bound: no history, heartbeats or threads.

A loop claims five rows from one table and finishes each in its own transaction.
"""

from __future__ import annotations

import os

import psycopg

from bench.queues.wire import CONCURRENCY, URL, body, parse_command, pings

SETUP = """
CREATE TABLE bare (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, state text NOT NULL DEFAULT 'pending');
CREATE INDEX ON bare (id) WHERE state <> 'done'
"""
FILL = "INSERT INTO bare SELECT FROM generate_series(1, %s)"
CLAIM = """
WITH due AS MATERIALIZED (
    SELECT id FROM bare WHERE state = 'pending' ORDER BY id LIMIT %s FOR UPDATE SKIP LOCKED
)
UPDATE bare SET state = 'active' FROM due WHERE bare.id = due.id RETURNING bare.id
"""
DONE = "UPDATE bare SET state = 'done' WHERE id = %s"


def work(connection: psycopg.Connection[tuple[int]]) -> None:
    connection.execute("LISTEN bare")
    while True:
        claimed = connection.execute(CLAIM, [CONCURRENCY]).fetchall()
        for row in claimed:
            body()
            connection.execute(DONE, row)
        if not claimed:
            list(connection.notifies(timeout=1, stop_after=1))


def main() -> None:
    order, count = parse_command()
    with psycopg.connect(os.environ[URL], autocommit=True) as connection:
        if order == "setup":
            connection.execute(SETUP)
        elif order == "fill":
            connection.execute(FILL, [count])
            connection.execute("NOTIFY bare")
        elif order == "ping":
            pings(lambda: (connection.execute(FILL, [1]), connection.execute("NOTIFY bare")))
        elif order == "work":
            work(connection)


if __name__ == "__main__":
    main()
