"""A history advises only a compression method that recoveries can replay."""

import pytest

from jobs.connections.conninfo import conninfo_for
from jobs.pitr.recovery import server_requirements
from jobs.row_history.query import HistoryQuery
from jobs.row_history.reader import check_history
from tests.jobs.row_history.recorded import mark_caught_up
from tests.jobs.row_history.test_reader import source as source
from tests.jobs.row_history.test_reader import start as start

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def test_lz4_is_advised_only_if_the_programs_have_it(start, tmp_path, monkeypatch):
    shop = start()
    shop.admin("ALTER DATABASE shop SET wal_compression = pglz")
    query = HistoryQuery("users", until=shop.store())
    mark_caught_up(shop.server)

    def advice():
        return check_history(shop.server, conninfo_for(shop.database), query, (), tmp_path)[1]

    assert "wal_compression=lz4" in advice()
    monkeypatch.setattr(server_requirements, "recovery_features", lambda: {str(shop.server.major): ["ICU"]})
    assert "wal_compression=lz4" not in advice()
    assert "wal_compression=off" in advice()
