"""Backups and restores work whatever a database sets, and a user's script still gets those settings."""

import psycopg
import pytest

from jobs.target.sessions import connect_direct
from jobs.undo.operations import undo
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import read_only_transaction, terminate_sessions
from tests import servers
from tests.jobs.restore.conftest import Restores, completed, number
from tests.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

UNUSUAL = """
DateStyle = 'SQL, DMY'; IntervalStyle = sql_standard; TimeZone = 'Asia/Kathmandu'; extra_float_digits = -10;
bytea_output = escape; client_encoding = LATIN1; standard_conforming_strings = off; array_nulls = off;
quote_all_identifiers = on; default_transaction_isolation = serializable; lock_timeout = '1s'
"""


def unusual(restores: Restores, statements: str = "") -> str:
    name = restores.name()
    settings = "".join(f'ALTER DATABASE "{name}" SET {setting};' for setting in UNUSUAL.split(";"))
    return restores.target(servers.get(17), settings + statements, name)


def test_backup_table_restore_and_undo_work_with_unusual_database_settings(restores: Restores) -> None:
    server = servers.get(17)
    name = unusual(restores, "CREATE TABLE orders AS SELECT pi() AS f, date '2026-02-03' AS day")
    backup = restores.backups.take(server.url(name), {})
    assert (backup.status, backup.error, backup.warnings) == ("completed", None, [])
    number(server, name, "DELETE FROM orders RETURNING 1")
    target = restores.at(server, name, servers.APP)
    row = completed(restores.take(target, backup, "existing", name, {"tables": ["orders"]}))
    assert number(server, name, "SELECT f = pi() AND day = '2026-02-03' FROM orders")
    undo(row, by=restores.backups.user)
    assert number(server, name, "SELECT count(*) FROM orders") == 0


def test_a_script_is_read_with_the_settings_of_its_database(restores: Restores) -> None:
    server, name = servers.get(17), unusual(restores)
    script = b"CREATE TABLE t AS SELECT timestamptz '03/04/2024 10:00'::text AS moment;\n"
    completed(restores.take(restores.at(server, name), restores.upload(script, "t.sql"), "empty", name))
    assert number(server, name, "SELECT moment FROM t") == "03/04/2024 10:00:00 +0545"


def test_pgbr_sessions_read_values_correctly_despite_unusual_database_settings(
    restores: Restores, tmp_path
) -> None:
    conninfo = Conninfo.parse(servers.get(17).url(unusual(restores)))
    query = "SELECT timestamptz '2026-02-03 04:05Z', pi(), interval '-1 day +2 hours', quote_ident('a')"
    expected = ["2026-02-03 04:05:00+00:00", "3.141592653589793", "-1 day, 2:00:00", "a"]
    with connect_direct(conninfo, tmp_path, "pgbr", lambda _: None) as pinned:
        assert [str(value) for value in pinned.execute(query).fetchall()[0]] == expected
    with conninfo.connect(tmp_path, "pgbr") as shared, read_only_transaction(shared):
        assert [str(value) for value in shared.execute(query).fetchall()[0]] == expected


def test_an_earlier_attempt_is_terminated_despite_a_default_role(restores: Restores, tmp_path) -> None:
    server = servers.get(17)
    name = restores.target(server)
    with psycopg.connect(server.superuser_url(), autocommit=True) as admin:
        admin.execute(f'ALTER DATABASE "{name}" SET role = {servers.APP}')
        conninfo = Conninfo.parse(server.url(name, servers.RESTORER))
        with conninfo.connect(tmp_path, name) as earlier, conninfo.connect(tmp_path, name) as current:
            assert terminate_sessions(current, name, lambda: None) == 1
            find = "SELECT FROM pg_stat_activity WHERE pid = %s"
            until(lambda: not admin.execute(find, [earlier.info.backend_pid]).rowcount, "the session ends")
            assert current.execute("SELECT current_user").fetchone() == (servers.APP,)
