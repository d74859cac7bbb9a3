"""Random mistakes are reverted, undone and redone exactly as an independent model predicts.

A mistake is a transaction, a set of transactions, a period or all that followed an earlier state. Some
repairs have a selection, apply a preview or adjust counters. Some meet a renamed or dropped column, or a
restarted sequence.

REPAIR_DRAWS=500 runs the seeds 0 to 499 on PostgreSQL 14 to 18, as `make repairs` does. REPAIR_SEEDS="7 312"
runs only those. A seed decides the major version, the kind of mistake and every statement.
"""

import os
import re
import traceback
from collections import Counter
from pathlib import Path
from random import Random

import pytest
from django.contrib.auth.models import User

from jobs.repair.engine.model.later_writes import without_wal
from jobs.repair.sources.from_transaction.later_wal import LaterWal
from tests import servers
from tests.exact_values import session_at
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.indexing import Follower, tools_of
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.pitr.sources import SHOP
from tests.jobs.repair.drawn import tables
from tests.jobs.repair.drawn.case import TRANSACTION, WITHOUT_WAL, Case, kind_of
from tests.jobs.repair.drawn.writer import Writer
from tests.jobs.repair.streamed import Streamed

pytestmark = pytest.mark.slow

DRAWS = int(os.environ.get("REPAIR_DRAWS", "0"))
# Together, these have every source, every option of a selection, and every change of a column or a sequence.
DEFAULT_SEEDS = "9 169 209 129 239 40 45 95"
SEEDS = range(DRAWS) or [int(seed) for seed in os.environ.get("REPAIR_SEEDS", DEFAULT_SEEDS).split()]
CASES_PER_BACKUP = 5
SEGMENT_BYTES = 2**20
LITTLE_MEMORY = {"shared_buffers": "4MB", "max_prepared_transactions": "2", "max_locks_per_transaction": "64"}
# Under these settings, some values are written or read inexactly.
SETTINGS = {
    "extra_float_digits": "-5",
    "DateStyle": "SQL, DMY",
    "IntervalStyle": "sql_standard",
    "TimeZone": "Asia/Kathmandu",
    "array_nulls": "off",
    "xmloption": "document",
    "bytea_output": "escape",
}


def major_of(seed: int) -> int:
    return servers.TEST_MAJOR or servers.MAJORS[seed % 5]


class SmallSource(Streamed):
    """Each revert unpacks, copies and starts the server several times, so it is as small as possible."""

    def __init__(self, source: servers.TestServer, user: User, folder: Path) -> None:
        source.stop("fast")
        cluster = source.cluster
        reset = tools_of(source).run(
            "pg_resetwal", "--wal-segsize=1", str(cluster.data), account=cluster.account
        )
        assert reset.returncode == 0, reset.stderr
        source.start()
        super().__init__(source, user, folder)
        self.server.segment_bytes = SEGMENT_BYTES
        origins = "max_active_replication_origins" if source.major >= 18 else "max_replication_slots"
        self.server.recovery_settings = LITTLE_MEMORY | {origins: "10"}
        self.server.save()
        self.admin("ALTER DATABASE template1 IS_TEMPLATE false")
        source.drop_database("template1")

    def follow(self) -> None:
        self.follower = Follower(self.source, self.folder, size=SEGMENT_BYTES)
        self.follower.lsn -= self.follower.lsn % SEGMENT_BYTES

    def back_up_again(self) -> None:
        self.admin("VACUUM")
        backup = base_backups.start(self.server).result()
        assert backup.status == "completed", backup.error


def run_case(shop: Streamed, writer: Writer, seed: int) -> list[str]:
    """Return the outcomes of a case. Print a mismatch with its statements."""
    try:
        return Case(shop, writer, seed).run()
    except Exception as error:  # noqa: BLE001  # One mismatch must not hide the others.
        text = "\n".join([f"Seed {seed}:", *writer.log, *traceback.format_exception(error)])
        print(re.sub(r"(\w{8})\w{500,}(\w)", r"\1...\2", text), flush=True)
        return ["mismatch"]


@pytest.mark.parametrize("major", sorted(set(map(major_of, SEEDS)), reverse=True))
def test_random_mistakes_are_reverted_undone_and_redone_as_the_model_predicts(
    major, transactional_db, superuser, tmp_path, monkeypatch
):
    # The model knows only states, so it cannot predict which edits of a key the later WAL shows.
    monkeypatch.setattr(LaterWal, "read", staticmethod(without_wal))
    seeds, outcomes = [seed for seed in SEEDS if major_of(seed) == major], Counter()
    # These come last, so that their WAL is never stored or replayed.
    seeds.sort(key=lambda seed: kind_of(seed) in WITHOUT_WAL)
    with shared_source(major) as source:
        shop, url = SmallSource(source, superuser, tmp_path), source.url(SHOP)
        with session_at(url) as session, session_at(url) as bystander:
            tables.create_tables(session)
            for name, value in SETTINGS.items():
                session.execute(f"ALTER DATABASE {SHOP} SET {name} = '{value}'")
            shop.back_up()
            for number, seed in enumerate(seeds):
                if number and number % CASES_PER_BACKUP == 0 and kind_of(seed) not in WITHOUT_WAL:
                    shop.back_up_again()
                random = Random(seed)  # noqa: S311
                writer = Writer(session, bystander, random, counting=random.random() < 0.5)
                found = run_case(shop, writer, seed)
                outcomes.update(found)
                if not DRAWS:  # This helps to choose the default seeds.
                    print(f"Outcomes of seed {seed}: {found}")
    print(f"\nPostgreSQL {major}, {len(seeds)} cases: {dict(sorted(outcomes.items()))}")
    assert not outcomes["mismatch"]
    transactions = [seed for seed in seeds if kind_of(seed) == TRANSACTION]
    if len(seeds) >= 100:  # This checks the mix of the drawn cases, which a few of them cannot show.
        assert outcomes[f"{TRANSACTION} exact"] >= 0.5 * len(transactions)


def test_model_adjusts_a_number_without_rounding_the_difference():
    share = tables.COUNTERS["totals", "share"]
    assert share.adjust("-3e+38", old="3e+38", new="-1.25") == "1.25"
