"""Compare full backups and whole-server recoveries with pgBackRest, on Debian's PostgreSQL.

    python -m bench.pgbackrest [--size MB] [--rounds N] [--pgbackrest PROGRAM] [--json FILE]

`apt-get download pgbackrest` and `dpkg-deb -x` are enough to get the program.
"""

from __future__ import annotations

import argparse
import json
import shlex
import shutil
import subprocess
import tempfile
import time
from functools import partial
from pathlib import Path

import bench.disk  # noqa: F401
from bench import large_source
from bench.backup_methods import Run
from bench.compare import RATIOS, ratio, run_rounds, summary
from bench.instance import Instance, job_seconds, running_instance
from bench.large_source import query
from bench.processes import MB
from bench.report import Section, add_json_option, at_most, conclude
from bench.termination import exit_on_sigterm
from pgbr.postgres.servers.cluster import Cluster
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import chown_tree
from tests import servers
from tests.debian import debian_server
from tests.waiting import until

BACKUP, THEIR_BACKUP = "full backup", "pgbackrest backup"
RECOVERY, THEIR_RECOVERY = "pitr recover-server", "pgbackrest restore and replay"
TIME_AIM = 1.0
CHECKSUM = large_source.checksum_sql("orders")
CONFIG = """
[global]
repo1-path={folder}/repo
repo1-retention-full=99
lock-path={folder}
spool-path={folder}
log-level-file=off
compress-type=zst
compress-level=3
start-fast=y
process-max=2
[bench]
pg1-path={source.cluster.data}
pg1-port={source.port}
pg1-socket-path={source.host}
pg1-user=postgres
"""


class Rival:
    """pgBackRest with a repository in `folder`. It runs as the source's account."""

    def __init__(self, program: str, source: servers.TestServer, folder: Path) -> None:
        self._source, self._folder = source, folder
        copy = shutil.copy(program, folder)  # That account may be unable to read the original.
        (folder / "config").write_text(CONFIG.format(folder=folder, source=source))
        self.argv = [str(copy), f"--config={folder}/config", "--stanza=bench"]
        if source.cluster.account:
            chown_tree(folder, source.cluster.account)

    def run(self, *arguments: str) -> str:
        account, password = self._source.cluster.account, servers.PASSWORDS[servers.SUPERUSER]
        user, group = (account.uid, account.gid) if account else (None, None)
        return subprocess.check_output(
            [*self.argv, *arguments], user=user, group=group, env={"PGPASSWORD": password}, text=True
        )

    def back_up(self) -> Run:
        started = time.monotonic()
        self.run("--type=full", "backup")
        seconds = time.monotonic() - started
        newest = json.loads(self.run("--output=json", "info"))[0]["backup"][-1]
        return Run(seconds, seconds, 0.0, 0.0, 0.0, newest["info"]["repository"]["size"])

    def recover(self, moment: str, checksum: str) -> Run:
        """Time what `recover_server` does: restore, replay, promote and stop cleanly."""
        data, original = self._folder / "data", self._source.cluster
        cluster = Cluster(original.tools.bin, data, self._folder / "run", account=original.account)
        target = ["--type=time", f"--target={moment}", "--target-action=promote"]
        started = time.monotonic()
        try:
            self.run(f"--pg1-path={data}", "--archive-mode=off", *target, "restore")
            cluster.start(free_port())
            server = servers.TestServer(self._source.major, cluster, self._source.version)
            until(lambda: not query(server, "SELECT pg_is_in_recovery()"), "it is promoted", seconds=3600)
            cluster.stop()
            seconds = time.monotonic() - started
            server.start()
            _require_equal(query(server, CHECKSUM), checksum)
        finally:
            cluster.stop("immediate")
        shutil.rmtree(data)
        return Run(seconds, seconds, 0.0, 0.0, 0.0, 0)


def back_up(instance: Instance) -> Run:
    job = instance.back_up()
    return Run(job_seconds(job), job_seconds(job, "created_at"), 0.0, 0.0, 0.0, job["size"])


def recover(instance: Instance, moment: str, checksum: str) -> Run:
    data, started = instance.home.parent / "data", time.monotonic()
    result = instance.result("recover_server", "source", "--at", moment, "--to", str(data))
    seconds = time.monotonic() - started
    as_owner = ["runuser", "-u", result["owner"], "--"] if result["owner"] else []
    postgres = [*as_owner, str(Path(result["pg_ctl"]).with_name("postgres")), "--single", "-D", str(data)]
    argv = [*postgres, "-c", "log_checkpoints=off", "source"]
    output = subprocess.check_output(argv, input=CHECKSUM, text=True, cwd="/")
    _require_equal(output.partition('concat = "')[2].partition('"')[0], checksum)
    shutil.rmtree(data)
    return Run(seconds, seconds, 0.0, 0.0, 0.0, 0)


def _require_equal(recovered: str, original: str) -> None:
    if recovered != original:
        raise SystemExit("The recovered rows differ from those of the source.")


def measure(source: servers.TestServer, rival: Rival, given: argparse.Namespace) -> dict[str, list[Run]]:
    archive = f"{shlex.join(rival.argv)} archive-push %p"
    large_source.fill(source, given.size, archive_mode="on", archive_command=archive)
    rival.run("stanza-create")
    with running_instance() as ours:
        ours.protect(source.url("source"))
        found = run_rounds({BACKUP: partial(back_up, ours), THEIR_BACKUP: rival.back_up}, given.rounds)
        large_source.change_rows(source)
        query(source, "SELECT pg_sleep(1)")  # pgBackRest needs a target in a later second than its backup.
        state = large_source.now(source), query(source, CHECKSUM)
        rival.run("check")  # Both wait until the WAL is stored.
        ours.run("list_transactions", "source")
        ways = {RECOVERY: partial(recover, ours, *state), THEIR_RECOVERY: partial(rival.recover, *state)}
        return found | run_rounds(ways, given.rounds)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.pgbackrest", description=__doc__)
    add = parser.add_argument
    add("--size", type=int, default=1000, help="database size in MB (default: %(default)s)")
    add("--rounds", type=int, default=5, help="runs of each method (default: %(default)s)")
    add("--pgbackrest", default="pgbackrest", metavar="PROGRAM", help="default: the one on PATH")
    add_json_option(parser)
    given = parser.parse_args()
    if not (program := shutil.which(given.pgbackrest)):
        print("pgBackRest is not installed, so nothing was measured.")
        return
    exit_on_sigterm()
    with (
        tempfile.TemporaryDirectory(prefix="pgbr-b-") as folder,
        debian_server("usr/lib/postgresql/{major}/bin/initdb", "postgresql", {}) as source,
    ):
        rival = Rival(program, source, Path(folder))
        found = measure(source, rival, given)
        facts = {
            "server": query(source, "SHOW server_version").split()[0],
            "rival": subprocess.check_output([program, "version"], text=True).strip(),
            "size": f"{large_source.server_bytes(source) / MB:.0f} MB",
            "rounds": given.rounds,
        }
    if len(found) < 4:
        raise SystemExit("A method failed.")
    ratios = [ratio(found, BACKUP, THEIR_BACKUP), ratio(found, RECOVERY, THEIR_RECOVERY)]
    lines = [summary(way, runs) for way, runs in found.items()]
    sections = [
        Section("Methods", lines, "Medians, in seconds and MB. CPU time is not measured."),
        Section("Ratios", ratios, RATIOS),
    ]
    aims = [at_most(f"{each.of} / {each.to}", each.ratio, TIME_AIM, "x") for each in ratios]
    conclude("pgbackrest", sections, aims, given.json, **facts)


if __name__ == "__main__":
    main()
