"""The estimate of a restore's remaining time."""

import pytest

from jobs.migrate.dump_transfer import DumpPipe
from jobs.migrate.enqueue import MigrationOrder
from jobs.restore.loader import ArchiveLoader
from jobs.runtime.progress_state import displayed_share
from tests import servers
from tests.jobs.restore.conftest import Restores, completed

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize("format_", ["custom", "directory"])
def test_parallel_restore_of_one_table_shows_neither_a_share_nor_an_estimate(
    restores: Restores, monkeypatch: pytest.MonkeyPatch, format_: str
) -> None:
    server, estimates, on_line = servers.get(17), [], ArchiveLoader._on_log_line

    def sample(loader: ArchiveLoader, line: str) -> None:
        on_line(loader, line)
        if (progress := loader.snapshot())["table"] == "public.large":
            estimates.append((displayed_share(progress), progress["eta"]))

    monkeypatch.setattr(ArchiveLoader, "_on_log_line", sample)
    monkeypatch.setattr("jobs.restore.loader.seconds_left", lambda *_: 592)  # as after 31 seconds
    origin = restores.target(server, "CREATE TABLE large AS SELECT generate_series(1, 1000) AS n")
    backup, name = restores.backups.take(server.superuser_url(origin), {"format": format_}), restores.name()
    completed(restores.take(restores.at(server, name, servers.SUPERUSER), backup, "new", name, {"jobs": 2}))
    assert set(estimates) == {(None, None)}


def test_piped_migration_estimates_its_time_from_the_share_that_it_shows(restores, monkeypatch):
    server, samples, count_bytes = servers.get(17), [], DumpPipe._count_bytes

    def sample(pipe, chunks):
        for chunk in count_bytes(pipe, chunks):
            if (progress := pipe.snapshot())["phase"] == "restoring" and pipe.dump_progress()[1]:
                samples.append(progress)
            yield chunk

    monkeypatch.setattr(DumpPipe, "_count_bytes", sample)
    monkeypatch.setattr("jobs.migrate.dump_transfer.seconds_left", lambda share, _: 1000 * (1 - share))
    table = "CREATE TABLE large AS SELECT md5(n::text) FROM generate_series(1, 200000) AS n"
    origin, name = restores.target(server, table), restores.name()
    target = restores.at(server, name, servers.SUPERUSER)
    completed(
        restores.migrate(MigrationOrder(server.superuser_url(origin), target, "new", name, {}, {"jobs": 1}))
    )
    assert samples
    for progress in samples:
        assert progress["eta"] == pytest.approx(1000 * (1 - displayed_share(progress)), abs=1)
