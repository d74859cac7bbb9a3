"""Holds an Undo, Redo or drop of kept rows inside its transaction until the test releases it."""

from contextlib import contextmanager

import psycopg

from tests.waiting import until

# Polling, because waiting for the lock would run into the job's lock timeout.
GATE = """
CREATE OR REPLACE FUNCTION gate() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
    WHILE NOT pg_try_advisory_xact_lock_shared(7) LOOP PERFORM pg_sleep(0.05); END LOOP;
END $$;
DROP EVENT TRIGGER IF EXISTS gate;
CREATE EVENT TRIGGER gate ON ddl_command_start WHEN TAG IN ('DROP TABLE', 'CREATE TABLE', 'CREATE TABLE AS')
    EXECUTE FUNCTION gate();
SELECT pg_advisory_lock(7)
"""
HELD = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"


@contextmanager
def closed_gate(superuser_url):
    """Yield a function that waits until a session is held, and returns its pid."""
    with psycopg.connect(superuser_url, autocommit=True) as session:
        session.execute(GATE)
        yield lambda: until(lambda: session.execute(HELD).fetchone(), "a session reaches the gate")[0]
