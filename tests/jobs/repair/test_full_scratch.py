"""A job whose temporary directory fills up names that directory, and does not blame the database server."""

import os
import re
import subprocess

import pytest

from jobs.pitr.recovery import replay
from jobs.pitr.wal import kept_segments
from jobs.runtime import drill_server, scratch
from pgbr.postgres.servers.os_user import LocalServerError
from pgbr.postgres.wal.walks import Walk
from tests import servers
from tests.chaos.disks import SmallDisk
from tests.environment import HOME
from tests.jobs.migrate.moves import before
from tests.jobs.repair.ordering import IDS, finished
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed

pytestmark = pytest.mark.slow


@pytest.fixture
def disk(settings):
    place = HOME / f"small-disk-{os.getpid()}"
    try:
        small = SmallDisk(place, 2**30)
    except subprocess.CalledProcessError:
        pytest.skip("This needs permission to mount.")
    with small:
        settings.SCRATCH_FOLDER = small.folder
        yield small
    place.rmdir()


def fill_before_the_start(disk, monkeypatch):
    before(monkeypatch, replay.TemporaryServer, "open_up", lambda _: disk.fill(0))


def fill_before_a_file_is_written(disk, monkeypatch):
    before(monkeypatch, replay.TemporaryServer, "configure", lambda *_: disk.fill(0))


def fill_before_a_query(disk, monkeypatch):
    def fill_and_write(recovered):
        with recovered.login.connect(recovered.server.folder, "test") as session:
            disk.fill(0)
            try:
                session.execute("CREATE TABLE public.large AS SELECT generate_series(1, 100000)")
            finally:
                disk.free()  # as when the server removes a failed query's files

    initialize = replay.Recovered.__init__

    def initialize_and_write(recovered, *arguments):
        initialize(recovered, *arguments)
        fill_and_write(recovered)

    monkeypatch.setattr(replay.Recovered, "__init__", initialize_and_write)


@pytest.mark.parametrize("fill", [fill_before_the_start, fill_before_a_file_is_written, fill_before_a_query])
def test_repair_names_the_temporary_directory(streamed, disk, monkeypatch, fill):
    mistake = streamed.mistake("DELETE FROM orders WHERE id < 3")
    fill(disk, monkeypatch)
    error = finished(streamed.revert(mistake), "failed").error
    assert str(disk.folder) in error
    assert re.search("No space left on device|free disk space", error)
    assert "PGBR_HOME" in error
    assert "server's disk" not in error
    assert streamed.run(IDS) == [3, 4, 5]


def test_drill_server_that_cannot_start_names_the_temporary_directory(disk, settings):
    settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(servers.toolset(17).bin)]
    with scratch.make_temporary_directory("drill") as folder:
        disk.fill(2**20)
        with (
            pytest.raises(LocalServerError, match=f"{disk.folder}.*PGBR_HOME"),
            drill_server.run_server(folder, 17),
        ):
            pass


@pytest.mark.parametrize("count", [10, 100_000])
def test_record_headers_that_do_not_fit_the_disk_are_not_kept(disk, monkeypatch, count):
    monkeypatch.setattr(kept_segments, "MIN_FREE_BYTES", 0)
    walk = Walk([(1, 2, 3, 4, 5, 6)] * count, 0, 0)
    with kept_segments.keeping_segments(disk.folder, several_passes=True):
        walks = kept_segments.walks()
        walks.offer("fits", walk)
        disk.fill(0)
        for key in range(100):
            walks.offer(key, walk)
        assert walks.find("fits") == walk
        assert walks.find(99) is None
        assert all(walks.find(key) in (walk, None) for key in range(100))
