"""Users who find and repair an accident with pgbr's commands, and write no SQL."""

import re
import shlex
from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal, InvalidOperation
from typing import Any

from jobs.models import RestoreJob
from tests.dashboard.management.conftest import Call
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.recovering import complete_queued, run_queued
from tests.jobs.repair.accidents.symptoms import Symptom
from tests.jobs.repair.accidents.table import COUNTERS, Accident

Period = tuple[datetime, datetime]
Json = dict[str, Any]

CAUSES = {"missing": "deleted", "extra": "inserted", "wrong": "updated"}
SIZE_FACTOR = 10  # Transactions whose row counts differ by more do not look like those of one script.
PATIENCE = 10  # The user reverts at most this many transactions one by one.
ADVICE_TO_SPLIT = re.compile("Revert the later ones first|fewer transactions at a time")


@dataclass
class User:
    """`warnings` is what pgbr said before it changed anything. `conflicts` are those that were skipped."""

    call: Call
    warnings: list[str] = field(default_factory=list)
    conflicts: Counter[str] = field(default_factory=Counter)
    repairs: list[RestoreJob] = field(default_factory=list)
    previews: list[RestoreJob] = field(default_factory=list)
    was_refused: bool = False

    @property
    def needed_no_replay(self) -> bool:
        """Whether the user reverted transactions, and all their rows came from the WAL alone."""
        records = [preview.repair for preview in self.previews]
        return bool(self.repairs) and all(one["transactions"] and not one["replay_notice"] for one in records)

    @property
    def risks(self) -> set[str]:
        """The risks that the previews showed, or that the repairs recorded."""
        return {risk["name"] for job in (*self.previews, *self.repairs) for risk in job.risks or ()}

    @property
    def saw_plain_success(self) -> bool:
        """Whether pgbr repaired something, refused nothing at the end, and showed no risk."""
        return bool(self.repairs) and not (self.was_refused or self.risks)

    def undo(self) -> None:
        for repair in reversed(self.repairs):
            if repair.kept_name:
                said = self.call("undo_restore", str(repair.id), *_accepting(repair), "--yes")
                assert said.code == 0, said

    def _apply(self, preview: RestoreJob, choices: list[str]) -> None:
        applied, said = self._job("--apply", str(preview.id), *choices, *_accepting(preview), "--yes")
        assert applied, said
        self.repairs.append(applied)
        self.previews.append(preview)
        for table in applied.repair["result"]["tables"]:
            self.conflicts[_bare(table["name"])] += table["conflicts"]

    def _preview(self, *arguments: str) -> tuple[RestoreJob | None, str]:
        preview, said = self._job(*arguments, "--preview")
        self.warnings += said
        self.was_refused = preview is None
        return preview, " ".join(said)

    def _job(self, *arguments: str) -> tuple[RestoreJob | None, list[str]]:
        """Run a repair or its preview. Return the job and its warnings, or None and pgbr's refusal."""
        said = self.call("enqueue_repair", "shop", *arguments)
        if said.code:
            return None, [said.err]
        job = run_queued()
        if job.status != "completed":
            return None, [job.error]
        return job, [*job.warnings, *(risk.text for risk in job.found_risks)]

    def _run(self, *arguments: str, stdin: str = ""):
        said = self.call(*arguments, stdin=stdin)
        assert said.code == 0, said
        return said


class HistoryUser(User):
    """Has point-in-time recovery, and knows only one symptom and the application's counters."""

    def repair(self, symptom: Symptom) -> Period:
        """Return the times of the first and the last transaction that the user blamed."""
        times = self._find_transactions(symptom)
        self._revert(list(times))
        moments = list(map(datetime.fromisoformat, times.values()))
        return min(moments), max(moments)

    def _find_transactions(self, symptom: Symptom) -> dict[str, str]:
        """Return the time of each suspect by its ID, newest first."""
        conditions = [f"--where={name}={value}" for name, value in symptom.row.items()]
        history = self._history(symptom.table, *conditions)
        for entry in history["entries"]:
            for change in entry["changes"]:
                if _explains(change, symptom):
                    return self._find_similar(entry["transaction"], change, symptom)
        # TRUNCATE and ALTER TABLE change no single row, so the history has them as gaps.
        times = {gap["transaction"]: gap["end"] for gap in history["gaps"] if gap["transaction"]}
        assert times, history
        return times

    def _find_similar(self, culprit: str, change: Json, symptom: Symptom) -> dict[str, str]:
        """Return the culprit, and the transactions that made its `change` to about as many other rows."""
        options = ["--only", change["kind"], "--limit", "10000"]
        if symptom.column:
            options += ["--column", symptom.column]
        entries = {one["transaction"]: one for one in self._history(symptom.table, *options)["entries"]}
        size, times = len(entries[culprit]["changes"]), {}
        for name, entry in entries.items():
            has_size = size / SIZE_FACTOR < len(entry["changes"]) < size * SIZE_FACTOR
            has_effect = all(_same_effect(change, other, symptom.column) for other in entry["changes"])
            if name == culprit or (has_size and has_effect):
                times[name] = entry["time"]
        if len(times) == 1:
            return times
        # One that also changed further tables, such as a parent's cascading delete, is another statement.
        tables = self._tables_by_transaction(symptom.table, change["kind"])
        return {name: time for name, time in times.items() if tables[name] <= tables[culprit]}

    def _tables_by_transaction(self, table: str, kind: str) -> dict[str, set[str]]:
        search = ["--table", table, "--only", kind, "--since", "1 day ago", "--limit", "1000"]
        tables = {}
        for line in self._run("list_transactions", "shop", *search, "--json").objects:
            tables[line["id"]] = {one["name"] for one in line["tables"]}
        return tables

    def _history(self, table: str, *options: str) -> Json:
        self._run("row_history", "shop", "--table", table, *options)
        return self._run("wait_job", str(complete_queued().id), "--json").objects[-1]["history"]

    def _revert(self, transactions: list[str]) -> None:
        """Preview whole transactions, follow pgbr's advice, and apply the result."""
        preview, said = self._preview(*(f"--transaction={name}" for name in transactions))
        if ADVICE_TO_SPLIT.search(said) and 1 < len(transactions) <= PATIENCE:
            for name in transactions:
                self._revert([name])
            return
        if preview:
            self._apply(preview, _choices(preview.repair["result"]))


class CloneUser(User):
    """Has clones from around the accident, and knows which tables and columns it damaged."""

    def repair(self, accident: Accident, earlier_url: str, later_url: str) -> None:
        """Preview, tick the groups, adjust the counters on offer, and skip the remaining conflicts."""
        self._dump("earlier", earlier_url)
        if accident.until == "after":
            self._dump("later", later_url)
        until = {"after": ["--until", "latest:later"], "now": ["--until", "now"], "": []}[accident.until]
        preview, _ = self._preview("--from", "latest:earlier", *until, *shlex.split(accident.period))
        if preview is None:
            return
        found, choices = preview.repair["result"], []
        for group in found["groups"]:
            if f"{_bare(group['table'])} {group['kind']}" in accident.groups:
                choices += ["--group", group["id"]]
        for counter in COUNTERS.intersection(found["counters"]):
            choices += ["--adjust-column", counter]
        choices += _keeping_keys(found)
        if found["conflicts"]:
            choices.append("--skip-conflicts")
        self._apply(preview, choices)

    def _dump(self, name: str, url: str) -> None:
        self._run("add_database", name, "--url", "-", stdin=url)
        self._run("enqueue_backup", name)
        backup = base_backups.start_queued().result()
        assert backup.status == "completed", backup.error


def _accepting(job: RestoreJob) -> list[str]:
    return [f"--accept={risk.name}" for risk in job.found_risks]


def _explains(change: Json, symptom: Symptom) -> bool:
    if change["kind"] != CAUSES[symptom.fault]:
        return False
    return not symptom.column or change["old"].get(symptom.column) == symptom.value


def _same_effect(one: Json, other: Json, column: str) -> bool:
    """Return whether two updates set one value or added one amount. Without a column, all are alike."""
    if not column or one["new"][column] == other["new"][column]:
        return True
    try:
        return _added(one, column) == _added(other, column)
    except InvalidOperation, TypeError:
        return False


def _added(change: Json, column: str) -> Decimal:
    return Decimal(change["new"][column]) - Decimal(change["old"][column])


def _choices(found: Json) -> list[str]:
    """Return the options for a preview's conflicts, and for those that may arise until it is applied."""
    choices = {"--skip-conflicts"}
    changed_later = set()
    for conflict in found["conflicts"]:
        changed_later |= _columns(conflict)
    for group in found["groups"]:
        reverted = _columns(group)
        choices.update(f"--adjust-column={name}" for name in reverted & COUNTERS)
        if len(reverted) > 1:  # Skipping such a row would leave its other columns wrong.
            for name in (reverted & changed_later) - COUNTERS:
                choices.add(f"--keep-column={name.rpartition('.')[2]}")
    choices.update(_keeping_keys(found))
    for columns in found["edited_columns"].values():
        choices.update(f"--discard-edit={name}" for name in columns)
    return sorted(choices)


def _keeping_keys(found: Json) -> list[str]:
    """Return the options that a preview advises for JSON values in which only some keys conflict."""
    options = []
    for table, columns in found["partly_mergeable"].items():
        options += [f"--keep-column={table}.{name}" for name in columns]
    return options


def _columns(rows: Json) -> set[str]:
    return {f"{rows['table']}.{column}" for column in rows["columns"]}


def _bare(table: str) -> str:
    return table.removeprefix("public.")
