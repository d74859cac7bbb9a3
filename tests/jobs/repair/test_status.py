"""The unlogged tables that a repair uses do not count as the user's."""

import pytest
from django.utils import timezone

from jobs.pitr.points.catalog_names import fully_logged_databases
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_published", [False, True])
def test_database_stays_fully_logged_through_a_repair_and_its_undo(repairs, call, is_published):
    shop = repairs.start("CREATE TABLE notes (id int PRIMARY KEY, body text); INSERT INTO notes VALUES (1)")
    if is_published:
        shop.admin("CREATE PUBLICATION everything FOR ALL TABLES")
    mistake = shop.commit("UPDATE notes SET body = 'wrong'")
    shop.store()
    before = timezone.now()
    assert "shop" in fully_logged_databases(shop.server, before)

    job = repairs.repair(*each(mistake))
    shop.store()
    assert "shop" in fully_logged_databases(shop.server, before)
    assert "unlogged" not in call("status").out

    assert call("undo_restore", str(job.id), "--yes").code == 0
    shop.store()
    assert "shop" in fully_logged_databases(shop.server, before)

    shop.run("ALTER TABLE notes SET UNLOGGED")
    shop.store()
    assert "shop" not in fully_logged_databases(shop.server, before)
