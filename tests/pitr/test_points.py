"""Recovery points are found in real WAL and named, without false alarms."""

from collections.abc import Iterator
from datetime import timedelta
from itertools import count

import psycopg
import pytest

from jobs.models import Storage
from jobs.models.pitr import PitrServer, RecoveryPoint
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pitr import points
from tests.pitr import sources
from tests.pitr.indexing import MAJORS, Follower
from tests.servers import TestServer

pytestmark = pytest.mark.django_db
NUMBERS = count()
ORDERS = "CREATE TABLE orders (id serial PRIMARY KEY, note text); INSERT INTO orders (note) VALUES ('a')"
PARTITIONED = """
CREATE TABLE log (n int) PARTITION BY RANGE (n);
CREATE TABLE log_1 PARTITION OF log FOR VALUES FROM (0) TO (10);
CREATE TABLE log_2 PARTITION OF log FOR VALUES FROM (10) TO (20) PARTITION BY RANGE (n);
CREATE TABLE log_2a PARTITION OF log_2 FOR VALUES FROM (10) TO (20)
"""


@pytest.fixture(scope="module", params=MAJORS)
def source(request: pytest.FixtureRequest) -> Iterator[TestServer]:
    with sources.started() as start:
        server = start(request.param)
        sources.configure(server, max_prepared_transactions="2", wal_keep_size="1GB", autovacuum="off")
        yield server


class Watched:
    """A source whose statements run in a new schema, and a point finder that follows it."""

    def __init__(self, source: TestServer, server: PitrServer, folder) -> None:
        self.source, self.server, self.folder = source, server, folder
        self.schema = f"s{next(NUMBERS)}"
        self.conn = psycopg.connect(source.url(sources.SHOP), autocommit=True)
        self.run(f"CREATE SCHEMA {self.schema}", f"SET search_path = {self.schema}")
        self.take_over()

    def take_over(self) -> None:
        self.follower = Follower(self.source, self.folder)
        self.finder = points.PointFinder(
            self.server, Conninfo.parse(self.source.url(sources.SHOP)), self.folder
        )
        self.refresh()

    def refresh(self) -> None:
        self.finder.refresh_names()

    def run(self, *statements: str) -> None:
        for statement in statements:
            self.conn.execute(statement)

    def points(self, *statements: str) -> list[RecoveryPoint]:
        self.run(*statements)
        return [point for index in self.follower.catch_up() for point in self.finder.points_in(index)]

    def found(self, *statements: str) -> list[str]:
        return [str(point).replace(f" {self.schema}.", " ") for point in self.points(*statements)]


@pytest.fixture
def watched(source, superuser, tmp_path, monkeypatch) -> Iterator[Watched]:
    monkeypatch.setattr(points, "READ_SECONDS", 600)  # The result must not depend on the machine's load.
    storage = Storage.objects.first() or Storage.objects.create(name="wal")
    server = PitrServer.objects.create(user=superuser, name="shop", storage=storage, folder="pitr/shop/")
    watched = Watched(source, server, tmp_path)
    with watched.conn:
        yield watched


def test_drop_and_truncate_are_named(watched):
    assert watched.found(ORDERS) == []
    assert watched.found("TRUNCATE orders") == ["TRUNCATE orders"]
    (point,) = watched.points("DROP TABLE orders")
    assert (point.kind, point.database_name, point.table_name) == ("drop_table", "shop", "orders")
    assert abs(watched.conn.execute("SELECT now()").fetchone()[0] - point.time) < timedelta(minutes=5)
