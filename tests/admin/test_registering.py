"""A new database that a restore or migration made is offered to be registered, by the login that made it."""

from __future__ import annotations

from collections.abc import Iterator
from html import unescape
from typing import Any
from urllib.parse import urlencode

import pytest

from jobs.databases.conninfo import conninfo_for
from jobs.models import Database, MigrationJob
from jobs.roles import Role, set_role
from tests import servers
from tests.admin.conftest import Belongings
from tests.admin.shop import Shop, make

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


def test_a_new_database_is_two_clicks_from_being_registered(shop: Shop, copy: str) -> None:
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


def test_a_migration_offers_it_where_the_target_is_registered(shop: Shop) -> None:
    usual: dict[str, Any] = {"status": "completed", "mode": "new", "target_name": "moved"}
    known, unknown = (
        MigrationJob.objects.create(user=shop.user, target_database=target, **usual)
        for target in (shop.database, None)
    )
    assert offered(shop, "moved") in shown(shop, known)
    assert "Add moved to pgbr" not in shown(shop, unknown)


@pytest.mark.parametrize("columns", [{"mode": "replace"}, {"status": "failed"}])
def test_what_made_no_new_database_offers_none(shop: Shop, columns: dict[str, str]) -> None:
    row = shop.restored(**{"mode": "new", "target_name": "other"} | columns)
    assert offered(shop, "other") not in shown(shop, row)


def test_an_operator_is_offered_none(shop: Shop) -> None:
    set_role(shop.user, Role.OPERATOR)
    assert "Add other to pgbr" not in shown(shop, shop.restored(mode="new", target_name="other"))


def test_a_connection_that_cannot_be_read_breaks_no_page(shop: Shop) -> None:
    Database.objects.filter(pk=shop.database.pk).update(sealed_url="unreadable")
    assert "Add other to pgbr" not in shown(shop, shop.restored(mode="new", target_name="other"))
