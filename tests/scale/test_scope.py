"""Finding the newest full backup does not read a database's whole history."""

from __future__ import annotations

import pytest

from bench.crowd import Crowd
from tests.scale.plans import Visit

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


@pytest.mark.parametrize("address", ["/admin/", "/admin/jobs/database/"])
def test_the_newest_full_backup_is_read_in_index_order(crowd: Crowd, address: str) -> None:
    visit = Visit(crowd.superuser, address)
    by_scope = [sql for sql in visit.queries if "jsonpath" in sql and 'FROM "databases"' in sql]
    assert by_scope
    for sql in by_scope:
        assert "Bitmap Heap Scan" not in visit.nodes(sql)
