"""Follow docs/migrate.md."""

import psycopg
import pytest

from jobs.connections.conninfo import conninfo_for
from tests.documents.guides.new_server import give_shop_to_web, name_servers

pytestmark = pytest.mark.slow

ORDERS = "SELECT * FROM orders ORDER BY id"


def test_the_guide_moves_the_rows_the_login_and_the_entry(guide, shop, source, make_source, start_worker):
    new = make_source(18)
    new.drop_database("shop")
    give_shop_to_web(source)
    start_worker()
    page = guide("migrate.md", NEW=new.superuser_url())
    name_servers(page, source, new)
    page.run()

    with (
        psycopg.connect(source.url("shop", "web", "web")) as before,
        psycopg.connect(new.url("shop", "web", "web")) as after,
    ):
        rows = after.execute(ORDERS).fetchall()
        assert rows == before.execute(ORDERS).fetchall()
    assert len(rows) == 1000
    shop.refresh_from_db()
    assert f":{new.port}/shop" in conninfo_for(shop).url()
