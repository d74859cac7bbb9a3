"""Recoveries are exact on servers with randomly drawn settings.

RECOVERY_DRAWS=100 runs the seeds 0 to 99, as `make recoveries` does. A draw whose recovery needs a build
feature that the worker lacks is counted as "xfailed", provided that the check reported it beforehand.
"""

import os
from pathlib import Path

import pytest

from jobs.pitr.setup import preflight
from jobs.pitr.setup.options import PitrSettings
from pgbr.postgres.servers import server_tools
from tests import exact_values, servers
from tests.jobs.pitr import draws, sources
from tests.jobs.pitr.indexing import Follower
from tests.jobs.pitr.recovering import Protected

pytestmark = pytest.mark.slow

SEEDS = range(int(os.environ.get("RECOVERY_DRAWS", "0"))) or (13, 17, 28)  # 16, 18 and 14 in three locales


class DrawnSource(Protected):
    def follow(self) -> None:
        self.follower = Follower(self.source, self.folder, size=self.server.segment_bytes)
        self.follower.lsn -= self.follower.lsn % self.follower.size


@pytest.mark.skipif(
    bool(servers.TEST_MAJOR), reason="It counts the draws of the versions that are downloaded."
)
def test_at_most_10_of_100_random_server_configs_need_a_missing_build_feature():
    assert 0 < sum(draws.draw(seed).lacks_feature for seed in range(100)) <= 10


@pytest.mark.parametrize("seed", SEEDS)
def test_recovery_of_a_server_with_random_settings_returns_identical_binary_values(
    seed, transactional_db, superuser, tmp_path, settings, monkeypatch
):
    print(drawn := draws.draw(seed))  # pytest shows it after a failure.
    settings.PGTOOLS_FOLDER = servers.cache()
    # pgbr must not find this machine's PostgreSQL, which may have the features that the downloads lack.
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    folders = [one for one in os.get_exec_path() if not Path(one, "pg_ctl").exists()]
    monkeypatch.setenv("PATH", os.pathsep.join(folders))
    if drawn.lacks_feature and servers.TEST_NEWEST:  # Then every worker has Debian's build too.
        debian = str(servers.toolset(drawn.major).bin)
        settings.PGBR_PG_BIN = [one for one in settings.PGBR_PG_BIN if one != debian]
    with draws.started(drawn) as source:
        shop, url = DrawnSource(source, superuser, tmp_path), source.url(sources.SHOP)
        shop.server.segment_bytes = drawn.segment_megabytes * 2**20
        shop.server.save()
        draws.apply_overrides(drawn, source)
        exact_values.create_table(url)
        exact_values.add_rows(url, 0)
        said = " ".join(one.title for one in preflight.check(shop.database, PitrSettings()))
        shop.back_up()
        # The first change to each page after the backup's checkpoint writes its image, which is compressed.
        exact_values.add_rows(url, 100)
        with exact_values.session_at(url) as session:
            session.execute("UPDATE kinds SET id = -id WHERE id % 3 = 1; DELETE FROM kinds WHERE id = 5")
        expected = exact_values.binary_values(url)

        row = shop.attempt(shop.store())

        is_reported = f"Recoveries need PostgreSQL {drawn.major} with {drawn.compression}" in said
        assert is_reported == drawn.lacks_feature, said
        if is_reported and row.status == "failed" and drawn.compression in row.error.lower():
            pytest.xfail(f"The worker lacks {drawn.compression}, which the check reported.")
        assert row.status == "completed", f"{row.error}\n{row.log}"
        assert exact_values.binary_values(source.url("copy")) == expected
