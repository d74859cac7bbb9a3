"""Settings whose value is a list of quoted names are restored as lists."""

import psycopg
import pytest

from pgbr.postgres.database_settings import QUOTED_LISTS
from tests import servers
from tests.debian import debian_server
from tests.jobs.restore.conftest import number
from tests.jobs.restore.test_settings import back_up, create, restore

pytestmark = pytest.mark.slow

# The settings that ALTER DATABASE and ALTER ROLE accept.
TEXT_SETTINGS = """
SELECT name FROM pg_settings
WHERE vartype = 'string' AND context IN ('user', 'superuser')
"""


@pytest.fixture(scope="module")
def current():
    with debian_server("usr/lib/postgresql/{major}/lib/pgoutput.so", "postgresql", {}) as server:
        yield server


def quoted_lists(server):
    """Return the settings with the flag GUC_LIST_QUOTE, which pg_settings_get_flags does not report."""
    found = set()
    with psycopg.connect(server.superuser_url(), autocommit=True) as session:
        for (name,) in session.execute(TEXT_SETTINGS).fetchall():
            try:
                with session.transaction(force_rollback=True):
                    session.execute(f"SET LOCAL {name} = ''")
                    if session.execute("SELECT current_setting(%s)", [name]).fetchone() == ('""',):
                        found.add(name)
            except psycopg.Error:
                continue  # The setting accepts only certain values.
    return found


@pytest.mark.majors
@pytest.mark.parametrize("major", [*servers.MAJORS, *servers.NEWER_MAJORS])
def test_every_quoted_list_is_known(major):
    assert quoted_lists(servers.get(major)) | {"output_plugin_libraries"} == QUOTED_LISTS


def test_every_quoted_list_of_debians_current_release_is_known(current):
    assert quoted_lists(current) == QUOTED_LISTS


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("dump", ["custom", "plain"])
def test_output_plugins_are_restored_as_a_list_and_not_loaded(restores, current, dump):
    plugins = "ALTER DATABASE THIS SET output_plugin_libraries = pgoutput, absent"
    source = create(restores, current, f"CREATE TABLE orders (); {plugins}")
    name = restores.name()

    row = restore(restores, current, back_up(restores, current, source, format=dump), "new", name)

    assert number(current, name, "SHOW output_plugin_libraries") == "pgoutput, absent"
    assert row.warnings == []
