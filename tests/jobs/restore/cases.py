"""Round-trip restore cases across versions, formats and modes, and the code that verifies them."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupJob, Database, MigrationJob, RestoreJob
from jobs.restore import processor
from tests import sample, servers
from tests.jobs.backup.conftest import Source
from tests.jobs.restore import packing
from tests.jobs.restore.conftest import Restores, database_facts, stray

Samples = Callable[[int], Source]
# Matches warnings that the server emits while a script runs, such as that wal_level is insufficient for
# publications.
OF_SERVER = re.compile(r"^line \d+: WARNING: ")
UNMATCHED_SEQUENCES = "Some sequences were not advanced, and may issue IDs again. No match in the other"


@dataclass(frozen=True)
class Case:
    """A backup taken with the flags in `dump` and restored with `mode` and `flags`.

    If `packed` is set, the artifact is first repackaged (see `packing`) and uploaded. If `migration` is
    "stream" or "staged", the case is a migration and takes no backup.
    """

    source: int
    target: int
    dump: Mapping[str, Any] = field(default_factory=dict)
    packed: str = ""
    mode: str = "new"
    flags: Mapping[str, Any] = field(default_factory=dict)
    migration: str = ""

    @property
    def format(self) -> str:
        if self.migration:
            return "migration"
        return self.packed or str(self.dump.get("format", "custom"))

    @property
    def codec(self) -> str:
        return str(self.dump.get("compress", "" if self.migration else "as chosen"))

    def __str__(self) -> str:
        given = [*self.flags.items(), *(() if self.mode == "new" else [("mode", self.mode)])]
        words = [self.format, self.codec.partition(":")[0], self.migration, *(f"{k}={v}" for k, v in given)]
        return f"{self.source}-{self.target} " + " ".join(word for word in words if word)


@dataclass(frozen=True)
class Result:
    """The outcome of a case. `way` is the method actually used; `differences` is empty on success."""

    case: Case
    way: str
    rows: bool
    definitions: bool
    seconds: float
    differences: list[str]


PAIRS = [Case(one, other) for one in servers.MAJORS for other in servers.MAJORS if one <= other]
MANY = {"jobs": 2}
CUSTOM = [
    Case(17, 17, {"format": "custom", "compress": codec}, mode=mode, flags=flags)
    for codec in ("none", "gzip:6", "lz4", "zstd:3")
    for mode, flags in (("new", {"jobs": 1}), ("new", MANY), ("empty", {}))
]
DIRECTORY = [
    Case(17, 17, {"format": "directory", "jobs": 2, "compress": codec}, flags={"jobs": jobs})
    for codec in ("none", "gzip:6", "lz4", "zstd:3")
    for jobs in (1, 2)
]
OTHERS = [
    Case(17, 17, {"format": "tar"}),
    Case(17, 17, {"format": "tar"}, mode="empty"),
    *(
        Case(17, 17, {"format": "plain", "compress": codec}, mode=mode)
        for codec in ("none", "gzip:6", "zstd:3")
        for mode in ("new", "empty")
    ),
    Case(17, 17, {"format": "plain", "inserts": True, "rows_per_insert": 7}),
    Case(17, 17, {"format": "custom"}, mode="replace"),
]
UPLOADS = [
    Case(17, 17, {"format": dumped, "compress": codec}, packed=packed, mode=mode, flags=flags)
    for packed, dumped, codec, mode, flags in (
        (".dump", "custom", "zstd:3", "new", {}),
        (".dump.gz", "custom", "none", "new", MANY),
        (".dump.zst", "custom", "none", "new", {"jobs": 1}),
        ("folder.tar", "directory", "zstd:3", "new", MANY),
        ("folder.tar.gz", "directory", "none", "new", MANY),
        ("folder.tar.zst", "directory", "lz4", "new", {}),
        (".tar.gz", "tar", "none", "new", {}),
        # A plain-format dump does not record the database's owner.
        (".sql", "plain", "none", "empty", {}),
        (".sql.gz", "plain", "none", "empty", {"single_transaction": False}),
        (".sql.zst", "plain", "none", "empty", {}),
    )
]
MIGRATION_WAYS = (("stream", "new"), ("staged", "new"), ("stream", "empty"))
MIGRATIONS = [
    Case(one, other, migration=way, mode=mode)
    for one, other in ((14, 18), (16, 17), (17, 17))
    for way, mode in MIGRATION_WAYS
]
ALL = [*PAIRS, *CUSTOM, *DIRECTORY, *OTHERS, *UPLOADS, *MIGRATIONS]


def into(major: int) -> list[Case]:
    """Return the cases for a version that is newer than those in `ALL`."""
    sources = (*servers.MAJORS, major)
    ways = [replace(case, source=major, target=major) for case in (*CUSTOM, *DIRECTORY, *OTHERS, *UPLOADS)]
    migrations = [
        Case(source, major, migration=way, mode=mode)
        for source in (sources[0], *sources[-2:])
        for way, mode in MIGRATION_WAYS
    ]
    return [*(Case(source, major) for source in sources), *ways, *migrations]


# A subset that covers distinct code paths, for the regular test run.
SOME = [
    Case(14, 18),
    Case(16, 17),
    Case(17, 17, {"format": "directory", "jobs": 2, "compress": "lz4"}, flags=MANY),
    Case(17, 17, {"format": "tar"}, mode="empty"),
    Case(17, 17, {"format": "custom", "compress": "none"}, packed=".dump.zst", flags={"jobs": 1}),
    Case(17, 17, {"format": "directory", "compress": "none"}, packed="folder.tar.gz", flags=MANY),
    Case(17, 17, {"format": "plain", "compress": "none"}, packed=".sql.zst", mode="empty"),
    Case(17, 17, {"format": "custom"}, mode="replace"),
    Case(14, 18, migration="staged"),
]


class Comparison:
    """Runs cases and compares the restored database with the source.

    `samples` returns the sample database for a major version. The one on the source's version is backed up;
    the one on the target's version provides the expected definitions.
    """

    def __init__(self, restores: Restores, samples: Samples) -> None:
        self.restores = restores
        self.samples = samples
        self._backups: dict[str, BackupJob] = {}
        self._rows: dict[int, dict[str, Any]] = {}
        self._definitions: dict[int, dict[Any, Any]] = {}

    def run(self, case: Case) -> Result:
        server, name = servers.get(case.target), self.restores.name()
        self.samples(case.target)  # creates the roles that the sample needs on the target server
        source = None if case.migration else self._source(case)
        if case.mode != "new":
            self.restores.target(server, "" if case.mode == "empty" else "CREATE TABLE old ()", name)
        target = self.restores.at(server, name)
        begun = time.monotonic()
        with patch("jobs.restore.processor._load_stream", wraps=processor._load_stream) as stream:
            row = self._restore(case, source, target, name)
        seconds = time.monotonic() - begun
        found = self._differences(case, row, server, name)
        way = case.migration or ("stream" if stream.called else "staged")
        server.drop_database(name)
        return Result(
            case,
            ", ".join([way, case.mode, *(f"{key} {value}" for key, value in case.flags.items())]),
            not found[0] and not found[2],
            not found[1] and not found[2],
            seconds,
            [*found[2], *found[0], *found[1]],
        )

    def _source(self, case: Case) -> Any:
        key = json.dumps([case.source, case.dump], sort_keys=True)
        if key not in self._backups:
            row = self.restores.backups.take(self.samples(case.source).url, case.dump)
            assert row.status == "completed", row.error
            self._backups[key] = row
        backup = self._backups[key]
        if not case.packed:
            return backup
        content = packing.packed(self.restores.backups.artifact(backup), case.packed)
        return self.restores.upload(content, f"export{case.packed}")

    def _restore(self, case: Case, source: Any, target: Database, name: str) -> RestoreJob | MigrationJob:
        if not case.migration:
            return self.restores.take(target, source, case.mode, name, case.flags)
        staged = case.migration == "staged"
        order = MigrationOrder(self.samples(case.source).url, target, case.mode, name, staged=staged)
        return self.restores.migrate(order)

    def _differences(
        self, case: Case, row: RestoreJob | MigrationJob, server: servers.TestServer, name: str
    ) -> tuple[list[str], list[str], list[str]]:
        """Return the differences in rows, the differences in definitions, and the job's own problems."""
        if row.status != "completed":
            return [], [], [f"{row.status}: {row.error}"]
        said = [str(warning) for warning in row.warnings if not OF_SERVER.search(str(warning))]
        if case.mode == "replace":  # The target that `run` made has one table, and no sequence.
            for expected in (f'Tables removed from "{name}" (1): public.old.', UNMATCHED_SEQUENCES):
                others = [one for one in said if not one.startswith(expected)]
                said = others if others != said else [*said, f"no {expected}"]
        said += [f"left behind: {left}" for left in stray(server)]
        said += [f"left behind: {left}" for left in self.restores.backups.scratch()]
        rows, definitions = self._expected(case)
        found = _comparable(case, sample.definitions(server, name))
        source = self.samples(case.source)
        if case.mode in ("new", "replace"):
            definitions["database"] = _settled(database_facts(source.server, source.name))
            found["database"] = _settled(database_facts(server, name))
        return _differing(rows, sample.rows(server, name)), _differing(definitions, found), said

    def _expected(self, case: Case) -> tuple[dict[str, Any], dict[Any, Any]]:
        source, like = self.samples(case.source), self.samples(case.target)
        if case.source not in self._rows:
            self._rows[case.source] = sample.rows(source.server, source.name)
        if case.target not in self._definitions:
            self._definitions[case.target] = sample.definitions(like.server, like.name)
        return self._rows[case.source], _comparable(case, self._definitions[case.target])


def _comparable(case: Case, definitions: Mapping[Any, Any]) -> dict[Any, Any]:
    """Omit the definitions that are expected to differ between major versions.

    Since PostgreSQL 18, NOT NULL constraints have names, which older dumps do not record. And pg_dump 15 and
    later preserves the CREATE privilege that everyone had on the schema public in earlier versions.
    """
    left_out = {key for key, text in definitions.items() if str(text).startswith("NOT NULL ")}
    left_out |= {("schema", "public")} if case.migration and case.source < 15 <= case.target else set()
    same = case.source == case.target
    return {key: text for key, text in definitions.items() if same or key not in left_out}


def _settled(facts: Sequence[Any]) -> list[Any]:
    """Normalize the database's settings for comparison.

    Settings restored from a manifest are applied in the manifest's order, and the server expands list values
    such as DateStyle.
    """
    *others, settings = facts
    return [*others, sorted(setting.replace("German, DMY", "German") for setting in settings or ())]


def _differing(expected: Mapping[Any, Any], found: Mapping[Any, Any]) -> list[str]:
    keys = sorted({key for key in expected.keys() | found.keys() if expected.get(key) != found.get(key)})
    return [f"{key}: {found.get(key, 'missing')} instead of {expected.get(key, 'nothing')}" for key in keys]
