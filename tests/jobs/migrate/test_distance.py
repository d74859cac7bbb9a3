"""A small database with many tables is migrated in several streams if a server is far away."""

import pytest

from jobs.migrate import distance
from jobs.migrate.dump_transfer import _ReplayableStream
from jobs.migrate.enqueue import MigrationOrder
from tests import servers
from tests.delaying_proxy import DelayingProxy
from tests.jobs.migrate.moves import PARALLEL, execute, migrate
from tests.jobs.restore.conftest import completed, number, same

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

TABLES = "".join(f"CREATE TABLE t{n} AS SELECT {n} AS n;" for n in range(distance.MIN_TABLES))
OWNED = "SELECT count(*) FROM pg_tables WHERE schemaname = 'public' AND tableowner = '{}'"


class RecordingProxy(DelayingProxy):
    def __init__(self, port):
        self.sent = bytearray()
        super().__init__(port, 2 * distance.MIN_ROUND_TRIP_SECONDS)

    def _upwards(self, pair, data):
        self.sent += data
        return super()._upwards(pair, data)

    def address(self, url):
        return url.replace(f":{self._target[1]}/", f":{self.port}/")


def test_distant_source_is_asked_once_for_the_tables_of_each_stream(restores, make_source):
    source = make_source(17, TABLES)
    with RecordingProxy(source.server.port) as proxy:
        row = migrate(restores, source, url=proxy.address(source.server.superuser_url(source.name)), jobs=0)
    assert completed(row).log.startswith(PARALLEL)
    same(source.server, source, row.target_name)
    assert 0 < proxy.sent.count(b"RESET search_path") < distance.MIN_TABLES / 2
    assert number(source.server, row.target_name, OWNED.format(servers.APP)) == distance.MIN_TABLES


def test_distant_target_is_not_told_the_owners_that_its_tables_already_have(restores, make_source):
    source = make_source(17, TABLES)
    server, name = source.server, restores.name()
    for n in range(distance.MIN_TABLES):
        execute(source, f"ALTER TABLE t{n} OWNER TO {servers.SUPERUSER}")
    restores.made.append((server, name))
    with RecordingProxy(server.port) as proxy:
        target = restores.backups.register(proxy.address(server.superuser_url(name)))
        row = restores.migrate(MigrationOrder(server.superuser_url(source.name), target, "new", name))
    assert completed(row).log.startswith(PARALLEL)
    assert b"t0 OWNER TO" not in proxy.sent
    assert number(server, name, OWNED.format(servers.SUPERUSER)) == distance.MIN_TABLES


def test_table_of_contents_is_read_without_waiting_for_the_rows():
    chunks = iter([b"contents", b"rows"])
    assert _ReplayableStream(chunks).read(2**18) == b"contents"
    assert list(chunks) == [b"rows"]
