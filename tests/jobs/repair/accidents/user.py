"""A user who finds and repairs an accident with pgbr's commands, and writes no SQL."""

import shlex
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from tests.dashboard.management.conftest import Call
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.accidents.table import COUNTERS, Accident

Period = tuple[datetime, datetime]


@dataclass
class User:
    """`warnings` is what pgbr said before it changed anything. `conflicts` are those that were skipped."""

    call: Call
    accident: Accident
    warnings: list[str] = field(default_factory=list)
    conflicts: dict[str, int] = field(default_factory=dict)
    repair_id: str = ""

    def repair_with_wal(self, period: Period) -> Period:
        """Repair an accident that happened in `period`, and return the period that was selected."""
        start, end = (moment.isoformat() for moment in period)
        if self.accident.search:
            search = ["list_transactions", "shop", "--since", start, "--until", end]
            return self._revert_largest([*search, *shlex.split(self.accident.search)])
        source = ["--at", start]
        if self.accident.at_point:
            point = self._run("list_recovery_points", "shop", "--since", start, "--json").objects[-1]
            source = ["--before", point["id"]]
            period = datetime.fromisoformat(point["time"]), period[1]
        self._repair_period(source, end)
        return period

    def repair_from_clones(self, earlier_url: str, later_url: str) -> None:
        self._dump("earlier", earlier_url)
        if self.accident.until == "after":
            self._dump("later", later_url)
        self._repair_period(["--from", "latest:earlier"], "latest:later")

    def undo(self) -> None:
        self._run("undo_restore", self.repair_id, "--yes")

    def _dump(self, name: str, url: str) -> None:
        self._run("add_database", name, "--url", "-", stdin=url)
        self._run("enqueue_backup", name)
        backup = base_backups.start_queued().result()
        assert backup.status == "completed", backup.error

    def _revert_largest(self, search: list[str]) -> Period:
        """Revert the lines that altered a column. If there are none, revert the largest line."""
        lines = self._run(*search, "--fold", "--json").objects
        altering = [line for line in lines if "dropped_columns" in line or "rewritten_tables" in line]
        arguments, times = [], []
        for line in altering or [max(lines, key=_rows)]:
            if "id" in line:
                arguments += ["--transaction", line["id"]]
                times.append(line["time"])
            else:
                arguments += self._run(*search, "--run", line["ids"][0], "--ids").out.split()
                times += [line["first_time"], line["last_time"]]
        self._repair(arguments)
        moments = list(map(datetime.fromisoformat, times))
        return min(moments), max(moments)

    def _repair_period(self, source: list[str], after: str) -> None:
        until = {"after": ["--until", after], "now": ["--until", "now"], "": []}[self.accident.until]
        self._repair([*source, *until, *shlex.split(self.accident.period)])

    def _repair(self, arguments: list[str]) -> None:
        """Preview, tick the groups, adjust the counters on offer, and skip the remaining conflicts."""
        preview = self._job(*arguments, "--preview")
        if preview is None:
            return
        self.warnings += preview.warnings
        found, choices = preview.repair["result"], []
        for group in found["groups"]:
            if f"{_bare(group['table'])} {group['kind']}" in self.accident.groups:
                choices += ["--group", group["id"]]
        for counter in COUNTERS.intersection(found["counters"]):
            choices += ["--adjust-column", counter]
        if found["conflicts"]:
            choices.append("--skip-conflicts")
        applied = self._job("--apply", str(preview.id), *choices, "--yes")
        assert applied, self.warnings[-1]
        if applied.kept_name:
            self.repair_id = str(applied.id)
        self.conflicts = {_bare(one["name"]): one["conflicts"] for one in applied.repair["result"]["tables"]}

    def _job(self, *arguments: str):
        """Run a repair or its preview. If pgbr refuses, keep its reason and return None."""
        said = self.call("enqueue_repair", "shop", *arguments)
        if said.code:
            self.warnings.append(said.err)
            return None
        job = run_queued()
        if job.status != "completed":
            self.warnings.append(job.error)
            return None
        return job

    def _run(self, *arguments: str, stdin: str = ""):
        said = self.call(*arguments, stdin=stdin)
        assert said.code == 0, said
        return said


def _rows(line: dict[str, Any]) -> int:
    return sum(table["inserted"] + table["updated"] + table["deleted"] for table in line["tables"])


def _bare(table: str) -> str:
    return table.removeprefix("public.")
