"""The source has settings that the worker's older minor release does not know."""

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import sources
from tests.jobs.pitr.into_service import in_service, query
from tests.jobs.pitr.recovering import Protected

pytestmark = [pytest.mark.slow, pytest.mark.exhaustive]
IDS = "SELECT id FROM orders ORDER BY id"


def test_settings_of_a_newer_minor_release_do_not_fail_a_recovery(
    transactional_db, make_source, superuser, tmp_path, call, settings
):
    usual = list(settings.PGBR_PG_BIN)
    source = make_source(sources.FIXED_17)
    with (source.cluster.data / "postgresql.conf").open("a") as file:
        file.write("output_plugin_libraries = 'pgoutput'\ndefault_with_oids = off\n")
    sources.configure(source, wal_keep_size="1GB", composite_type_mismatch="disabled")
    shop = Protected(source, superuser, tmp_path)
    shop.admin("ALTER DATABASE shop SET composite_type_mismatch = disabled")
    shop.admin("ALTER ROLE ALL SET output_plugin_libraries = pgoutput")
    shop.run("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    shop.back_up()
    shop.run("INSERT INTO orders VALUES (2)")
    settings.PGBR_PG_BIN = usual

    end = shop.store()
    shop.recover(end)
    assert shop.run(IDS, "copy") == [1, 2]

    path = source.cluster.data.with_name("recovered")
    said = call("recover_server", "shop", "--at", str(end), "--to", str(path))
    assert said.code == 0, said.err
    assert "lacks the setting output_plugin_libraries, the setting composite_type_mismatch." in said.out
    steps = said.out.replace(usual[0], str(source.cluster.tools.bin))
    with in_service(steps, source, path) as server:
        assert query(server.url(), IDS) == [1, 2]
