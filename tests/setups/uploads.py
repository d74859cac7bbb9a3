"""Restore a set-up from pg_dump's plain output, as a user who follows pgbr's advice, and judge the result."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.bystanders import leftovers
from tests.servers import SUPERUSER
from tests.setups.advice import Advice, access_scripts, run_statements
from tests.setups.judges import Judge, Place
from tests.setups.operations import Commands, Unfinished
from tests.setups.row import Setup

ABOUT_DATABASE = re.compile(r"(?m)^(?:.* DATABASE live\b.*|(?:RE)?SET SESSION AUTHORIZATION.*);$")
MAX_EDITS = 20
STATEMENT = r"COPY (?:.*\n)+?\\\.|[^;]*;"
ASSIGN_DATABASE = r"(ALTER DATABASE \S+ OWNER TO \S+;)"


@dataclass(frozen=True)
class Edit:
    """A change to the file, and statements for afterwards, that an error with the words `advice` asks for."""

    advice: str
    pattern: str
    replacement: str
    after: str = ""


class UploadedScript:
    """The restores of one script. Each returns its faults, and `said` then has pgbr's warnings."""

    def __init__(
        self, setup: Setup, source: Place, commands: Commands, file: Path, edit: Edit | None
    ) -> None:
        self.setup = setup
        self.source = source
        self.commands = commands
        self.file = file
        self.edit = edit
        self.judge = Judge(source, setup.queries, setup.server_state)
        self.said: list[str] = []
        # A script has none of these, so an administrator runs them for any database but the source itself.
        about_database = ABOUT_DATABASE.findall(source.run("pg_dump", "--schema-only", "--create"))
        self._about_database = [text.replace(" live ", " copy ") for text in about_database]

    def new_database(self, *options: str) -> list[str]:
        copy = Place(self.source.server, "copy")
        self._restore(copy, self.source, "--as", copy.name, *options)
        _create, _owner, *settings_and_grants = self._about_database
        copy.execute("\n".join(settings_and_grants))
        return self._faults(copy)

    def database_created_beforehand(self) -> list[str]:
        create, *rest = self._about_database
        self.source.execute(create)
        self.source.execute("\n".join(rest))
        copy = Place(self.source.server, "copy")
        self._restore(copy, copy)
        return self._faults(copy)

    def replace(self) -> list[str]:
        self.source.execute(f"TRUNCATE {', '.join(self.setup.tables)}")
        self._restore(self.source, self.source)
        return self._faults(self.source)

    def second_server(self) -> list[str]:
        with self.setup.empty_server() as server:
            target = Place(server, self.source.name)
            self._restore(target, target, "--mode", "existing", "--preset", "managed")
            return self._faults(target)

    def _restore(self, target: Place, entrance: Place, *options: str) -> None:
        into = self.commands.register(entrance, self.setup.restorer if self.setup.provider else SUPERUSER)
        command = ["enqueue_restore", "--file", str(self.file), "--into", into, *options]
        self.said = self.commands.warnings(*command)
        for role in self._advised(r"use `--role (\w+)`"):
            command += ["--role", role]
        for statement in self._advised(f"first run: {ASSIGN_DATABASE}"):
            target.execute(statement)
        self._run_reserved_statements_as_superuser()
        self._run(target, command)
        for statements in [
            *self._advised(f"after the restore: {ASSIGN_DATABASE}"),
            *access_scripts(self.said),
        ]:
            target.execute(statements)
        if Advice.INACTIVE_JOBS.find(self.said):
            run_statements(target, Advice.INACTIVE_JOBS.part("after", self.said))

    def _run(self, target: Place, command: Sequence[str]) -> None:
        for _ in range(MAX_EDITS):
            try:
                self.said += self.commands.job(*command, "--yes").warnings
            except Unfinished as error:
                if found := re.search(
                    r"line (\d+): (.*) between RESET ROLE; and SET ROLE (.*?);", str(error)
                ):
                    self._run_as_superuser(int(found[1]), found[2], found[3])
                elif self.edit and self.edit.advice in str(error):
                    self._substitute(self.edit.pattern, self.edit.replacement)
                else:
                    raise
            else:
                target.execute(self.edit.after if self.edit else "")
                return
        raise Unfinished("The advice does not lead to a restore.")

    def _run_as_superuser(self, line: int, head: str, role: str) -> None:
        after = f"SET ROLE {role};"
        if table := re.match(r"CREATE (?:FOREIGN )?TABLE (\S+)", head):
            after = f"ALTER TABLE {table[1]} OWNER TO {role}; {after}"
        self._substitute(rf"\A((?:.*\n){{{line - 1}}})({STATEMENT})", rf"\1RESET ROLE;\n\2\n{after}")

    def _run_reserved_statements_as_superuser(self) -> None:
        for switch_back in self._advised(r"between RESET ROLE; and (.*?;)"):
            reserved = r"^(?:CREATE|COMMENT ON) (?:EXTENSION|EVENT TRIGGER) [^;]*;"
            self._substitute(reserved, rf"RESET ROLE; \g<0> {switch_back}")

    def _substitute(self, pattern: str, replacement: str) -> None:
        self.file.write_text(re.sub(pattern, replacement, self.file.read_text(), flags=re.MULTILINE))

    def _advised(self, pattern: str) -> list[str]:
        return re.findall(pattern, "\n".join(self.said))

    def _faults(self, target: Place) -> list[str]:
        return self.judge.faults(target) + leftovers(target)
