"""pgbr's own sessions work whatever the server, the database or the role sets."""

import psycopg
import pytest
from django.db import connection

from dashboard.health.pitr_problems import problems_of
from jobs.databases.registration import register
from jobs.models import RecoveryPoint
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from tests.jobs.pitr import sources
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

UNUSUAL = {
    "DateStyle": "SQL, DMY",
    "IntervalStyle": "sql_standard",
    "TimeZone": "<+0330>-3:30",
    "extra_float_digits": "-10",
    "bytea_output": "escape",
    "client_encoding": "LATIN1",
    "standard_conforming_strings": "off",
    "array_nulls": "off",
    "quote_all_identifiers": "on",
    "default_transaction_isolation": "serializable",
    "statement_timeout": "30s",
    "lock_timeout": "1s",
    "idle_session_timeout": "30s",
}
ROWS = "SELECT float8send(f), date_send(d), interval_send(i), b, textsend(t) FROM public.things"


def test_streaming_base_backups_and_recovery_ignore_unusual_settings(source, superuser):
    run(
        source,
        "CREATE TABLE things AS SELECT pi() AS f, date '2026-02-03' AS d, interval '-1 day +2 hours' AS i, "
        r"'\x5c00'::bytea AS b, '€\' AS t",
        "ALTER TABLE things OWNER TO app",
        "CREATE ROLE plain; GRANT plain TO app",
        *(f"ALTER ROLE app SET {name} = '{value}'" for name, value in UNUSUAL.items()),
        "ALTER ROLE app SET search_path = public, pg_catalog",
        "CREATE FUNCTION public.pg_is_in_recovery() RETURNS boolean RETURN true",
        "ALTER FUNCTION public.pg_is_in_recovery OWNER TO app",
        "ALTER ROLE app IN DATABASE shop SET role = plain",
        "ALTER ROLE app IN DATABASE shop SET default_transaction_read_only = on",
    )
    rows = run(source, ROWS)
    database = register(superuser, "shop", source.url(sources.SHOP), by=superuser)
    server = protect(database, superuser)
    with streaming(server) as streamer:
        streamer.catch_up()
        run(source, "DROP TABLE things")
        streamer.catch_up()
    assert not problems_of(server)
    point = RecoveryPoint.objects.get(table_name="things")
    order = RecoveryOrder(
        server=server, at=None, point=point, source_database="shop", database=database, mode="new",
        target_name="copy",
    )  # fmt: skip
    run(source, "ALTER ROLE app IN DATABASE shop RESET ALL")
    enqueue_recovery(order, by=superuser)
    complete_queued()
    with psycopg.connect(source.superuser_url("copy")) as conn:
        assert conn.execute(ROWS).fetchall() == rows


def test_the_metadata_connection_ignores_unusual_settings(superuser):
    alter = f'ALTER ROLE CURRENT_USER IN DATABASE "{connection.settings_dict["NAME"]}"'
    with connection.cursor() as cursor:
        for name, value in UNUSUAL.items():
            cursor.execute(f"{alter} SET {name} = '{value}'")
    connection.close()
    try:
        joined = superuser.date_joined
        superuser.refresh_from_db()
        assert superuser.date_joined == joined
        with connection.cursor() as cursor:
            for name, value in UNUSUAL.items():
                cursor.execute("SELECT current_setting(%s)", [name])
                assert cursor.fetchone() != (value,), name
    finally:
        with connection.cursor() as cursor:
            cursor.execute(f"{alter} RESET ALL")
        connection.close()
