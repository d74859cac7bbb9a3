"""Run a set-up through pgbr's commands, with the jobs in this process, and have each result judged."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from django.test import override_settings

from jobs.models import BackupJob, MigrationJob, RestoreJob
from schedules.models import Schedule
from schedules.refresh.enqueue import enqueue_due_refreshes
from tests.bystanders import Bystanders, leftovers
from tests.dashboard.management.conftest import Call
from tests.jobs.restore.conftest import Restores
from tests.schedules.conftest import RARELY
from tests.servers import SUPERUSER
from tests.setups.advice import Advice, access_scripts, run_statements, with_setting_values
from tests.setups.judges import Judge, Place
from tests.setups.limits import without_reordered_grants
from tests.setups.row import BASIC, REFRESHES, SQL, Operation, Setup
from tests.setups.staging import (
    add_omitted_objects,
    copy_database_grants,
    own_role_names,
    refreshing_role,
    rename_database,
)

JOBS: dict[str, type[BackupJob | RestoreJob | MigrationJob]] = {
    "backup": BackupJob,
    "restore": RestoreJob,
    "migration": MigrationJob,
}
# The statement that an administrator would write. It sets nothing but the owner and the locale.
CREATE_LIKE = """
    SELECT format('CREATE DATABASE %%I OWNER %%s TEMPLATE template0 LC_COLLATE %%L LC_CTYPE %%L',
        %s::text, datdba::regrole, datcollate, datctype)
    FROM pg_database WHERE datname = current_database()
"""


class Unfinished(Exception):
    """A command was refused, or its job failed."""


@dataclass
class Commands:
    """Runs pgbr's commands as a user does."""

    call: Call
    restores: Restores

    def register(self, place: Place, role: str) -> str:
        url = place.server.url(place.name, role, None if role == SUPERUSER else role)
        return self.restores.backups.register(url).name

    def output(self, *command: str) -> dict[str, Any]:
        said = self.call(*command, "--json", "--user", self.restores.backups.user.username)
        if not said.objects:
            raise Unfinished(said.err)
        return said.objects[0]

    def job(self, *command: str) -> BackupJob | RestoreJob | MigrationJob:
        queued = self.output(*command)
        return self._finish(queued["queue"], queued["id"])

    def add_refresh(self, source: str, target: str, scrub: Path) -> None:
        options = ["--cron", RARELY, "--refresh", target, "--refresh-sql", str(scrub), "--yes"]
        self.output("add_schedule", "nightly", "--database", source, *options)

    def refresh(self) -> list[str]:
        """Run the schedule once, and return its refresh's warnings."""
        self.job("run_schedule", "nightly")
        enqueue_due_refreshes()
        return list(self._finish("restore", str(Schedule.objects.get().refresh_id)).warnings)

    def undo(self, job_id: object, *options: str) -> None:
        user = self.restores.backups.user.username
        said = self.call("undo_restore", str(job_id), *options, "--yes", "--user", user)
        if said.code:
            raise Unfinished(said.err)

    def _finish(self, queue: str, job_id: str) -> BackupJob | RestoreJob | MigrationJob:
        self.restores.run(queue).join(300)
        row = JOBS[queue].objects.get(id=job_id)
        if row.status != "completed":
            raise Unfinished(f"{row.status}: {row.error}")
        return row

    def warnings(self, *command: str) -> list[str]:
        """Return what the pre-flight check says, apart from the checks that passed."""
        found = self.output(*command, "--check")["findings"]
        return [f"{one['title']}. {one['detail']} {one['remedy']}" for one in found if one["level"] != "ok"]


class Operations:
    """The operations of one set-up, which share its server and its backup. Each returns its faults."""

    def __init__(self, setup: Setup, source: Place, commands: Commands) -> None:
        self.setup, self.source, self.commands = setup, source, commands
        self.judge = Judge(source, setup.queries, setup.server_state)
        self.bystanders = self._record_bystanders()
        self.reader = commands.register(source, setup.reader)
        self.restorer = commands.register(source, setup.restorer)
        self.backup = self._back_up(*(["--schema", setup.schema] if setup.schema else []))
        self.selection = [f"--table={table}" for table in setup.tables]
        self._advice: list[Advice] = []
        self._operation = Operation.DRILL

    def run(self, operation: Operation) -> list[str]:
        self._operation = operation
        self._advice = [advice for advice, where in self.setup.advice.items() if operation in where]
        method: Callable[[], list[str]] = getattr(self, operation.value)
        try:
            return method() + leftovers(self.source)
        except Unfinished as error:
            return [str(error)]

    def drill(self) -> list[str]:
        try:
            warnings = self.commands.job("drill", self.backup).warnings
        except Unfinished as error:
            return [] if self.setup.drill_error and self.setup.drill_error in str(error) else [str(error)]
        if self.setup.drill_error:
            return ["It passed, although the backup does not restore on its own."]
        result = BackupJob.objects.get(id=self.backup).proof
        if result == "proven":
            return []
        gaps = [gap for gap in warnings if not (self.setup.gaps and re.search(self.setup.gaps, gap, re.I))]
        return gaps if warnings else [f"The result is {result}, without a reason."]

    def new_database(self) -> list[str]:
        copy = Place(self.source.server, "live_copy")
        return self._restore(copy, self.restorer, "--as", copy.name)

    def database_created_beforehand(self, *options: str) -> list[str]:
        empty = self._create_database("live_prepared")
        return self._restore(empty, self.commands.register(empty, self.setup.restorer), *options)

    def second_server(self) -> list[str]:
        return self._to_empty_server("enqueue_restore", self.backup, "--into")

    def migration(self, *options: str) -> list[str]:
        schema = ["--dump-schema", self.setup.schema] if self.setup.schema else []
        return self._to_empty_server("enqueue_migration", *schema, *options, "--from", self.reader, "--to")

    def emptied_table(self) -> list[str]:
        self._accident("TRUNCATE {}")
        return self._restore(self.source, self.restorer, *self.selection)

    def table_backup(self) -> list[str]:
        backup = self._back_up(*self.selection)
        self._accident("TRUNCATE {}")
        return self._load(self.source, "enqueue_restore", backup, "--into", self.restorer, *self.selection)

    def dropped_table(self) -> list[str]:
        self._accident("DROP TABLE {} CASCADE")
        return self._restore(self.source, self.restorer, *self.selection)

    def clean(self) -> list[str]:
        self._accident("TRUNCATE {}")
        return self._restore(self.source, self.restorer, "--mode", "existing", "--clean")

    def replace(self) -> list[str]:
        self._accident("DROP TABLE IF EXISTS {} CASCADE; CREATE TABLE public.newer ()")
        damaged = self._record_bystanders()
        faults = self._restore(self.source, self.restorer)
        if faults:
            return faults
        replaced = RestoreJob.objects.filter(mode="replace").latest("created_at")
        return self._faults_of_undo(replaced.id, damaged)

    def managed_restore(self) -> list[str]:
        return self._to_managed_server("enqueue_restore", self.backup, "--into")

    def managed_migration(self) -> list[str]:
        return self._to_managed_server("enqueue_migration", "--from", self.reader, "--to")

    def parallel_restore(self) -> list[str]:
        return self.database_created_beforehand("--jobs", "4")

    def parallel_migration(self) -> list[str]:
        return self.migration("--jobs", "4")

    def empty_staging(self) -> list[str]:
        """Refresh a new database on production's server."""
        staging = self._create_database("staging")
        copy_database_grants(self.source, staging)
        if self.setup.refresh_error:
            return self._failing_refresh(staging)
        said = self._refresh(staging)
        add_omitted_objects(self.source, staging, said)
        return self._faults(staging, said)

    def working_staging(self) -> list[str]:
        """Refresh an installation that has other rows, on a server without production's roles."""
        return self._refresh_installation("TRUNCATE {}", beside_production=False)

    def outdated_staging(self) -> list[str]:
        """Refresh an installation that lacks some tables, on a server that also has production's roles."""
        return self._refresh_installation("DROP TABLE {} CASCADE", beside_production=True)

    def _refresh_installation(self, change: str, *, beside_production: bool) -> list[str]:
        with self.setup.source() as installed:
            staging = rename_database(installed, "staging")
            staging.execute(change.format(", ".join(self.setup.tables)))
            with own_role_names(staging, beside_production=beside_production):
                if self.setup.refresh_error:
                    return self._failing_refresh(staging)
                said = self._refresh(staging)
            return self._faults(staging, said)

    def _refresh(self, staging: Place) -> list[str]:
        role = SUPERUSER if self.setup.needs_superuser else refreshing_role(staging)
        self.commands.add_refresh(self.reader, self.commands.register(staging, role), SQL / "scrub.sql")
        if self._operation in self.setup.access_stops:
            with pytest.raises(Unfinished, match="schedule edit nightly --accept access-lost"):
                self.commands.refresh()
            self.commands.output("edit_schedule", "nightly", "--accept", "access-lost")
        said = self.commands.refresh()
        staging.execute("DROP TABLE public.scrubbed")
        self._follow_advice(staging, said)
        return said

    def _failing_refresh(self, staging: Place) -> list[str]:
        before = Judge(staging, [])
        with pytest.raises(Unfinished, match=self.setup.refresh_error):
            self._refresh(staging)
        return before.faults(staging)

    def _create_database(self, name: str) -> Place:
        with self.source.connect() as session:
            statement = session.execute(CREATE_LIKE, [name]).fetchall()[0][0]
        self.source.execute(str(statement))
        return Place(self.source.server, name)

    def _to_managed_server(self, *command: str) -> list[str]:
        with self.setup.empty_server() as server:
            entrance, target = Place(server, "postgres"), Place(server, self.source.name)
            entrance.execute("CREATE ROLE customer LOGIN CREATEDB CREATEROLE PASSWORD 'customer'")
            options = ["--missing-roles", "create", "--preset", "managed"]
            if self.setup.preinstalled:
                server.create_database(target.name, "customer")
                target.execute(self.setup.preinstalled)
                entrance = target
            else:
                options += ["--as", target.name]
            command = (*command, self.commands.register(entrance, "customer"), *options)
            if not self.setup.managed_error:
                return self._load(target, *command)
            with pytest.raises(Unfinished, match=self.setup.managed_error):
                self._run(*command)
            return []

    def _back_up(self, *options: str) -> str:
        return str(self.commands.job("enqueue_backup", self.reader, *options).id)

    def _accident(self, statements: str) -> None:
        self.source.execute(statements.format(", ".join(self.setup.tables)))

    def _restore(self, target: Place, into: str, *options: str) -> list[str]:
        return self._load(target, "enqueue_restore", self.backup, "--into", into, *options)

    def _to_empty_server(self, *command: str) -> list[str]:
        with self.setup.empty_server() as server:
            target = Place(server, self.source.name)
            if self.setup.provider:
                into = self.commands.register(target, self.setup.restorer)
                return self._load(target, *command, into, "--mode", "existing", "--clean")
            into = self.commands.register(Place(server, "postgres"), SUPERUSER)
            return self._load(target, *command, into, "--as", target.name, "--missing-roles", "create")

    def _load(self, target: Place, *command: str) -> list[str]:
        """Check and run a restore or migration, follow the advice that is expected, and judge the target."""
        if self.setup.provider:
            command += ("--preset", "managed")
        if self.setup.drill_error and self.backup in command:
            command += ("--accept", "failed-drill")
        said = self.commands.warnings(*command) if self._advice else []
        notes = [f"(The check said: {warning})" for warning in said]
        if unsaid := [one.name for one in self._advice if not one.find(said)]:
            return [f"The check does not give the advice {unsaid}.", *notes]
        try:
            harm = self._rehearse(command) if self._selects_tables(command) else []
            if Advice.TWO_STEPS in self._advice:
                self._load_in_two_steps(target, command, said)
            else:
                said += self._run(*command)
        except Unfinished as error:
            return [str(error), *notes]
        self._follow_advice(target, said)
        return self._faults(target, said, harm)

    def _follow_advice(self, target: Place, said: list[str]) -> None:
        for advice in self._advice:
            run_statements(target, with_setting_values(advice.part("after", said), self.source))
        for script in access_scripts(said):
            target.execute(script)

    def _faults(self, target: Place, said: list[str], harm: Sequence[str] = ()) -> list[str]:
        faults = [*harm, *self.judge.faults(target)]
        faults += self.bystanders.faults() if target == self.source else leftovers(target)
        if self._operation in REFRESHES:
            faults = without_reordered_grants(faults)
        for limit, where in self.setup.limits.items():
            if self._operation in where:
                faults = limit.other_faults(faults, said)
        reports = access_scripts(said)
        if bool(reports) != (self._operation in self.setup.access_warnings):
            faults.append(f"The job has {len(reports)} reports of changed access, which is unexpected.")
        return faults and faults + [f"(pgbr said: {warning})" for warning in said]

    def _load_in_two_steps(self, target: Place, command: tuple[str, ...], said: list[str]) -> None:
        said += self._run(*command, *shlex.split(Advice.TWO_STEPS.part("first", said)))
        run_statements(target, Advice.TWO_STEPS.part("between", said))
        if self._operation is Operation.PARALLEL_MIGRATION:
            command += ("--staged",)  # Without it, the command is refused and asks for it.
        said += self._run(*command, *shlex.split(Advice.TWO_STEPS.part("second", said)))

    def _run(self, *command: str) -> list[str]:
        row = self.commands.job(*command, "--yes")
        if self._selects_tables(command):  # Undo keeps the previous rows in the database.
            self.commands.undo(row.id, "--drop")
        return list(row.warnings)

    def _selects_tables(self, command: tuple[str, ...]) -> bool:
        return not set(self.selection).isdisjoint(command)

    def _rehearse(self, command: tuple[str, ...]) -> list[str]:
        """Restore tables and undo that, to judge the bystanders while the database has the kept rows."""
        damaged = self._record_bystanders()
        row = self.commands.job(*command, "--yes")
        faults = self.bystanders.faults() + self._faults_of_undo(row.id, damaged)
        self.commands.undo(row.id, "--drop")
        return faults

    def _faults_of_undo(self, job_id: object, damaged: Bystanders) -> list[str]:
        self.commands.undo(job_id)
        return [f"after Undo, {fault}" for fault in damaged.faults()]

    def _record_bystanders(self) -> Bystanders:
        reader = "pg_read_all_data" if self.setup.reader == SUPERUSER else self.setup.reader
        return Bystanders(self.source, self.setup.inserts, reader)


def run_operations(setup: Setup, commands: Commands, among: Set[Operation] = BASIC) -> str:
    """Run the operations of a set-up, and return a report of their faults, or "" if there are none."""
    with setup.source() as source, override_settings(PGBR_PG_BIN=[str(source.programs)]):
        operations = Operations(setup, source, commands)
        chosen = [one for one in Operation if one in setup.operations & among]
        return "\n".join(f"{one.value}: {fault}" for one in chosen for fault in operations.run(one))
