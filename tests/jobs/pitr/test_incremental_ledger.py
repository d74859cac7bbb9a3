"""Recoveries to random times across a chain of incrementals equal a ledger.

LEDGER_SEED selects another history.
"""

import hashlib
import os
import shutil
from collections import Counter
from itertools import cycle

import psycopg
import pytest

from jobs.databases.registration import register
from jobs.models import BackupJob
from jobs.pitr.recovery.combine import Combiner
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.pitr.recovery.target import RecoveryTarget, plan_route
from jobs.runtime.control import JobControl
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import damage, sources
from tests.jobs.pitr.base_backups import unpack
from tests.jobs.pitr.into_service import recovered, shell
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streaming import protect, streaming
from tests.jobs.pitr.workload import PARENT, Workload, read_contents

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SEED = int(os.environ.get("LEDGER_SEED", "1"))
INCREMENTALS = 3
USER_DATABASES = "SELECT datname FROM pg_database WHERE oid >= 16384"


def recover_part(server, source, entry, database, table=""):
    """Recover a database or one of its tables, compare it with the ledger, and return the job's result."""
    flags = {"tables": [table]} if table else {}
    order = RecoveryOrder(server, database, entry.time, None, server.database, "new", "copy", flags)
    enqueue_recovery(order, by=server.user)
    result = complete_queued().recovery
    with psycopg.connect(source.url("copy")) as conn:
        assert_same(read_contents(conn), entry.contents(database, table))
    source.drop_database("copy")
    return result


def recover_everything(call, source, entry):
    with recovered(call, source, entry.time) as ask:
        assert sorted(ask(USER_DATABASES)) == sorted(entry.databases)
        (host,) = ask("SHOW data_directory")
        for name in entry.databases:
            with psycopg.connect(host=host, port=5432, user="postgres", dbname=name) as conn:
                assert_same(read_contents(conn), entry.contents(name))


def assert_same(found, expected):
    """Compare by name, because pytest would take minutes to show a difference between the rows."""
    assert sorted(found) == sorted(expected)
    assert [name for name in expected if found[name] != expected[name]] == []


def checksums(data):
    """Return each file's checksum. The manifest is no data file, and describes only one backup."""
    paths = (path for path in data.rglob("*") if path.name != "backup_manifest")
    return {
        str(path.relative_to(data)): path.is_dir() or hashlib.sha256(path.read_bytes()).hexdigest()
        for path in paths
    }


def assert_combined_like_pg_combinebackup(server, source, chain, at, folder):
    for number, backup in enumerate(chain):
        unpack(backup, folder / str(number))
    assert any(path.stat().st_size > 8192 for path in (folder / "1").rglob("INCREMENTAL.*"))
    inputs = " ".join(map(str, range(len(chain))))
    shell(f"{source.cluster.tools.bin}/pg_combinebackup --no-sync {inputs} -o theirs", cwd=folder)
    route = plan_route(RecoveryTarget(server, at))
    assert route.plan.base.backup_id == chain[-1].id
    (folder / "ours").mkdir()
    combiner = Combiner(route, folder / "ours", JobControl())
    combiner.write(combiner.files)
    ours, theirs = checksums(folder / "ours"), checksums(folder / "theirs")
    shutil.rmtree(folder)
    assert sorted(set(ours.items()) ^ set(theirs.items()), key=str) == []
    return len(theirs)


@pytest.mark.parametrize(
    ("major", "count"), [(17, 3), (17, 20), (18, 20), servers.newer(sources.FIXED_17, 8)]
)
def test_partial_and_whole_recoveries_across_incrementals_equal_a_ledger(
    make_source, superuser, call, settings, tmp_path, major, count
):
    source = make_source(major)
    settings.ALLOW_UNSAFE_INCREMENTALS = damage.is_affected(source)
    sources.configure(source, summarize_wal="on", autovacuum="off")
    workload = Workload(source, SEED)
    server = protect(register(superuser, "shop", source.url("shop"), by=superuser), superuser)
    chain, periods = [BackupJob.objects.get()], []
    with streaming(server) as streamer:
        for number in range(INCREMENTALS + 1):
            if number:
                chain.append(streamer.back_up(incremental=True))
                assert chain[-1].base.parent_id == chain[-2].id, chain[-1].log
            periods.append(list(workload.change_everything()))
            end = streamer.catch_up()

    files = assert_combined_like_pg_combinebackup(server, source, chain, end, tmp_path / "backups")

    # The times are drawn from after each base backup in turn, starting with the last.
    chance, results = workload.chance, []
    for _, entries in zip(range(count), cycle(reversed(periods)), strict=False):
        entry = entries.pop(chance.randrange(len(entries)))
        print(entry.time, "after", entry.change, entry.database, entry.table)  # shown after a failure
        table = PARENT if entry.databases[entry.database][entry.table].is_attached else entry.table
        results.append(recover_part(server, source, entry, entry.database, table))
        results.append(recover_part(server, source, entry, chance.choice(list(entry.databases))))
        recover_everything(call, source, entry)
    unpacked = Counter(result["unpacked"] for result in results)
    bases = Counter(result["base_backup_id"] for result in results)
    print(f"{files} equal files and directories, {unpacked}, by base backup {list(bases.values())}")
    assert unpacked["part"] > unpacked["all"]
    assert len(bases) == min(count, len(chain))


@pytest.mark.parametrize(
    ("major", "has_checkpoints"),
    [(18, False), (17, True), (18, True), servers.newer(19, True), servers.newer(sources.FIXED_17, True)],
)
def test_tables_that_shrink_and_grow_between_incrementals_equal_a_ledger(
    make_source, superuser, call, settings, major, has_checkpoints
):
    """Without checkpoints, even 18.6 takes correct incrementals, so that case always goes through them."""
    source = make_source(major)
    sources.configure(source, summarize_wal="on", autovacuum="off")
    is_affected = settings.ALLOW_UNSAFE_INCREMENTALS = damage.is_affected(source)
    workload = Workload(source, SEED)
    regrow = workload.regrow_after_checkpoint if has_checkpoints else workload.regrow
    changes = [regrow, regrow, workload.shrink, workload.insert, workload.update] * 2
    server = protect(register(superuser, "shop", source.url("shop"), by=superuser), superuser)
    periods = []
    with streaming(server) as streamer:
        for number in range(INCREMENTALS + 1):
            if number:
                assert streamer.back_up(incremental=True).base.parent_id
            periods.append(list(workload.make_changes(changes)))
            streamer.catch_up()

    if has_checkpoints:
        settings.ALLOW_UNSAFE_INCREMENTALS = False
    for entries in periods[1:]:
        entry = workload.chance.choice(entries)
        is_from_full = plan_route(RecoveryTarget(server, entry.time)).plan.base.parent_id is None
        assert is_from_full == (is_affected and has_checkpoints)
        recover_part(server, source, entry, entry.database)
        recover_everything(call, source, entry)
