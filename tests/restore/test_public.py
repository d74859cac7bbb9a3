"""A dump of the schema public by name creates it, and a new database has it already."""

from __future__ import annotations

from typing import Any

import pytest

from jobs.migrate.enqueue import MigrationOrder
from tests.backup.conftest import MakeSource, Source
from tests.restore.conftest import Restores, completed, number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

PUBLIC = {"schemas": ["public"]}
ORDERS = "CREATE TABLE orders AS SELECT generate_series(1, 50) AS n"
COUNT = "SELECT count(*) FROM public.orders"


@pytest.fixture(scope="module")
def source(make_source: MakeSource) -> Source:
    return make_source(17, ORDERS)


@pytest.mark.parametrize(
    "flags", [{}, {"format": "plain"}, {"format": "plain", "quote_all_identifiers": True}], ids=str
)
@pytest.mark.parametrize(
    ("mode", "before"), [("replace", "DROP SCHEMA public"), ("empty", ""), ("empty", "DROP SCHEMA public")]
)
def test_it_restores_whether_the_target_has_the_schema_or_not(
    restores: Restores, source: Source, flags: dict[str, Any], mode: str, before: str
) -> None:
    backup = restores.backups.take(source.url, PUBLIC | flags)
    name = restores.target(source.server, before)
    completed(restores.take(restores.at(source.server, name), backup, mode, name))
    assert number(source.server, name, COUNT) == 50


@pytest.mark.parametrize("staged", [False, True])
def test_it_migrates(restores: Restores, source: Source, staged: bool) -> None:
    name = restores.name()
    order = MigrationOrder(source.url, restores.at(source.server, name), "new", name, PUBLIC, staged=staged)
    completed(restores.migrate(order))
    assert number(source.server, name, COUNT) == 50


def test_an_owner_that_is_not_given_it_back_is_told(restores: Restores, make_source: MakeSource) -> None:
    source = make_source(17, f"{ORDERS}; ALTER SCHEMA public OWNER TO app")
    backup, name = restores.backups.take(source.url, PUBLIC), restores.name()
    row = completed(restores.take(restores.at(source.server, name), backup, "new", name))
    assert any('owner in the source is "app"' in warning for warning in row.warnings)
