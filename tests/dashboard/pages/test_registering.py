"""The page of a restore or migration offers to add its new database, with the same credentials."""

from __future__ import annotations

from collections.abc import Iterator
from html import unescape
from typing import Any
from urllib.parse import urlencode

import pytest

from jobs.access.roles import Role, set_role
from jobs.connections.conninfo import conninfo_for
from jobs.models import Database, MigrationJob
from tests import servers
from tests.dashboard.pages.conftest import Belongings
from tests.dashboard.pages.shop import Shop, make

pytestmark = pytest.mark.django_db


@pytest.fixture
def shop(ada: Belongings) -> Shop:
    return make(ada)


@pytest.fixture
def copy(shop: Shop) -> Iterator[str]:
    name = f"{shop.name} & copy"
    shop.server.create_database(name, servers.SUPERUSER)
    yield name
    shop.server.drop_database(name)


def offered(shop: Shop, name: str) -> str:
    page = f"/admin/jobs/database/{shop.database.pk}/discover/"
    return f'href="{page}?{urlencode({"name": name})}"'


def shown(shop: Shop, row: Any) -> str:
    return unescape(shop.client.get(f"/admin/jobs/{row._meta.model_name}/{row.pk}/change/").content.decode())


def test_restore_page_links_to_adding_its_new_database_until_it_is_added(shop: Shop, copy: str) -> None:
    row = shop.restored(mode="new", target_name=copy)
    assert offered(shop, copy) in shown(shop, row)
    page = f"/admin/jobs/database/{shop.database.pk}/discover/"
    found = unescape(shop.client.get(page, {"name": copy}).content.decode())
    assert found.count(" checked>") == 1
    assert f'value="{copy}" checked>' in found
    shop.client.post(page, {"names": copy})
    made = Database.objects.get(user=shop.user, name__endswith=copy)
    assert conninfo_for(made).dbname == copy
    assert offered(shop, copy) not in shown(shop, row)


def test_migration_page_offers_to_add_the_new_database_only_for_a_saved_target(shop: Shop) -> None:
    usual: dict[str, Any] = {"status": "completed", "mode": "new", "target_name": "moved"}
    known, unknown = (
        MigrationJob.objects.create(user=shop.user, target_database=target, **usual)
        for target in (shop.database, None)
    )
    assert offered(shop, "moved") in shown(shop, known)
    assert "Add moved to pgbr" not in shown(shop, unknown)


@pytest.mark.parametrize("columns", [{"mode": "replace"}, {"status": "failed"}])
def test_failed_or_replacing_restore_does_not_offer_to_add_a_database(
    shop: Shop, columns: dict[str, str]
) -> None:
    row = shop.restored(**{"mode": "new", "target_name": "other"} | columns)
    assert offered(shop, "other") not in shown(shop, row)


def test_operator_is_not_offered_to_add_a_restored_database(shop: Shop) -> None:
    set_role(shop.user, Role.OPERATOR)
    assert "Add other to pgbr" not in shown(shop, shop.restored(mode="new", target_name="other"))


def test_restore_page_does_not_offer_to_add_a_database_if_the_url_is_undecryptable(shop: Shop) -> None:
    Database.objects.filter(pk=shop.database.pk).update(sealed_url="unreadable")
    assert "Add other to pgbr" not in shown(shop, shop.restored(mode="new", target_name="other"))
