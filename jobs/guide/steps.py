"""All transactions of a burst, from the WAL around it.

Streaming records only those that destroyed data. A migration also changes constraints, types and indexes, and
its own record of migrations. A recovery must go back to before all of that.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from jobs.alarms.bursts import QUIET
from jobs.alarms.incidents import Incident
from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import interactive_session
from jobs.errors import ServiceError
from jobs.guide.evidence import Evidence
from jobs.guide.proposal import Step
from jobs.pitr.transactions.naming import Namer
from jobs.pitr.transactions.scan import read_commits, scan_starts, span_of
from jobs.repair.engine.model.conventions import MIGRATION_TABLES
from jobs.runtime.control import JobControl
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.session import read_only_transaction
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.walker import file_key
from pgbr.storage.base import StoreError
from pgbr.util.text import format_limit, format_names

MAX_WAL_BYTES = 256 * 2**20  # A page waits for it.
WAL_ERRORS = (ServiceError, PgToolsError, StoreError, CannotDecrypt)
DEFINED_BY = """
SELECT DISTINCT attrelid FROM (
    SELECT attrelid, xmin FROM pg_attribute UNION ALL SELECT conrelid, xmin FROM pg_constraint
    UNION ALL SELECT indrelid, xmin FROM pg_index UNION ALL SELECT typrelid, xmin FROM pg_type
) AS definitions WHERE attrelid = ANY (%s::oid[]) AND xmin::text::bigint = ANY (%s::bigint[])
"""


@dataclass
class Steps:
    """A burst's transactions, oldest first.

    `lost` are the tables that existed before it, and that it dropped or emptied. They were `intact_until` a
    time, and going back further would only lose more of their rows. `altered` are the other tables that its
    transactions changed. `migrations` are the records of migrations that it wrote to. It `changes_rows` if
    a recorded transaction also wrote to a table that it did not lose.
    """

    steps: list[Step]
    lost: list[RelationKey]
    intact_until: datetime
    altered: set[RelationKey] = field(default_factory=set)
    migrations: set[RelationKey] = field(default_factory=set)
    warnings: list[str] = field(default_factory=list)
    applies_migrations: bool = False
    changes_rows: bool = False

    @property
    def takes_back_record(self) -> bool:
        """Whether it unapplied migrations, and the lost tables bring all of their effects back.

        Otherwise, an earlier record would hide a wrong definition, or make a migration run twice.
        """
        return bool(self.migrations) and not (self.altered or self.applies_migrations)

    @property
    def tables_time(self) -> datetime:
        return self.just_before if self.takes_back_record else self.intact_until

    @property
    def just_before(self) -> datetime:
        return self.steps[0].just_before


def read_steps(evidence: Evidence, incident: Incident) -> Steps:
    """If the WAL cannot be read, return the recorded transactions with a warning."""
    reader = _StepReader(evidence, incident)
    try:
        return reader.describe([] if incident.is_settled else reader.read())
    except WAL_ERRORS as error:
        found = reader.describe([])
        found.warnings.append(
            "pgbr could not look for changes of definitions just before this. If a migration caused it, "
            f"enter a time before that began. {error}"
        )
        return found


def commits_between(
    evidence: Evidence, incident: Incident, since: datetime, until: datetime, files: Container[int] | None
) -> Iterator[RowChanges]:
    """Yield the commits in an incident's database and window, as `read_commits` does. Raise `WAL_ERRORS`."""
    server = evidence.server
    point = incident.point
    for chain in evidence.chains:
        run = chain.run
        is_its_run = run.timeline == point.timeline and run.start_lsn <= point.stop_lsn < run.end_lsn
        if not (server and chain.window and is_its_run):
            continue
        first, end = span_of(server, run, since, until) or (0, 0)
        if end - first > MAX_WAL_BYTES:
            raise ServiceError(f"That takes more than {format_limit(MAX_WAL_BYTES)} of WAL.")
        start = scan_starts(server, run, first)[0]
        with closing(read_commits(server, run.timeline, start, end, (), JobControl(), files)) as commits:
            for commit in commits:
                is_in_period = max(since, chain.window.start) < commit.time <= until
                if is_in_period and commit.database_oid == point.database_oid:
                    yield commit


class _StepReader:
    def __init__(self, evidence: Evidence, incident: Incident) -> None:
        self._evidence = evidence
        self._incident = incident
        self._members = {member.point.stop_lsn: member for member in incident.members}
        self._namer = Namer(incident.point.server, incident.point.database_oid)
        self._lost = {
            point.relation_oid: (point.schema_name, point.table_name)
            for point in incident.points
            if point.table_name
        }
        self._names = {oid: self._namer.name_of(oid) for oid in self._namer.known.tables} | self._lost
        self._migration_files: dict[int, RelationKey] = {}
        for oid, table in self._namer.known.tables.items():
            if table.name in MIGRATION_TABLES:
                self._migration_files |= dict.fromkeys(table.files, self._names[oid])
        self._settled = {each.point.stop_lsn for each in evidence.incidents if each.is_settled}

    def read(self) -> list[RowChanges]:
        """Widen the period until it has a quiet time at each end."""
        first = self._incident.time
        last = self._incident.members[-1].time
        # A new table's file has the number of its OID.
        files = {file_key(self._namer.database_oid, file) for file in (*self._migration_files, *self._lost)}
        margin = 2 * QUIET
        while True:
            commits = commits_between(self._evidence, self._incident, first - margin, last + margin, files)
            found = self._chained(self._steps_among(commits, first), first, last)
            reach = max(first - found[0].time, found[-1].time - last) if found else timedelta()
            if reach + QUIET <= margin:
                return found
            margin *= 4

    def _steps_among(self, commits: Iterator[RowChanges], first: datetime) -> list[RowChanges]:
        """Leave out all before the filling of a new table, because any earlier state lacks its rows."""
        steps: list[RowChanges] = []
        new_tables: set[int] = set()
        for commit in commits:
            if commit.time < first:
                new_tables |= commit.created & self._lost.keys()
            if commit.time < first and not new_tables.isdisjoint({*commit.created, *commit.files}):
                steps.clear()
            elif self._is_step(commit):
                steps.append(commit)
        return steps

    def _is_step(self, commit: RowChanges) -> bool:
        if commit.lsn in self._members:
            return True
        if commit.lsn in self._settled or self._namer.describe(0, commit).by_pgbr:
            return False
        return bool(self._redefined(commit) or self._migration_files.keys() & commit.files)

    def _redefined(self, commit: RowChanges) -> set[int]:
        return commit.invalidated & self._names.keys() if commit.changes_definitions else set()

    def _chained(self, commits: list[RowChanges], first: datetime, last: datetime) -> list[RowChanges]:
        for commit in reversed(commits):
            if first - QUIET <= commit.time < first:
                first = commit.time
        for commit in commits:
            if last < commit.time <= last + QUIET:
                last = commit.time
        return [commit for commit in commits if first <= commit.time <= last]

    def describe(self, commits: list[RowChanges]) -> Steps:
        found = Steps([], [], self._incident.just_before)
        created: set[int] = set()
        for commit in commits:
            created |= commit.created
            redefined = self._redefined(commit)
            # A foreign key's change also concerns the table that it refers to, which stays as it is.
            if redefined.isdisjoint(self._lost.keys() | commit.created):
                found.altered.update(self._names[oid] for oid in redefined)
            for file in self._migration_files.keys() & commit.files:
                found.migrations.add(self._migration_files[file])
                found.applies_migrations |= commit.files[file].keys() != {"deleted"}
            written = {(one.schema, one.table) for one in self._namer.describe(0, commit).tables}
            found.altered |= written
            if commit.lsn in self._members:
                found.changes_rows |= not written.issubset(self._lost.values())
            else:
                step = self._step(commit, redefined)
                found.steps.append(step)
                if redefined & self._lost.keys():
                    found.intact_until = min(found.intact_until, step.just_before)
        for member in self._members.values():
            effect = member.transaction.summary if member.transaction else str(member)
            found.steps.append(Step(member.id, member.time, effect))
        for part in self._incident.parts:
            if part.transaction:
                found.altered.update((one.schema, one.table) for one in part.transaction.altered_tables)
        found.altered.update(self._names[oid] for oid in self._last_defined_by(commits))
        found.steps.sort(key=lambda step: step.time)
        found.lost = list(dict.fromkeys(name for oid, name in self._lost.items() if oid not in created))
        found.altered -= {*self._lost.values(), *found.migrations}
        return found

    def _last_defined_by(self, commits: list[RowChanges]) -> list[int]:
        """Return the live tables to which these commits gave a name, a column, a constraint or an index."""
        oids: set[int] = set()
        xids: list[int] = []
        for commit in commits:
            oids |= self._redefined(commit) - self._lost.keys()
            xids += commit.xids
        if not oids or self._evidence.live is None:
            return []
        conninfo = conninfo_for(self._evidence.database)
        with interactive_session(conninfo) as session, read_only_transaction(session):
            return [oid for (oid,) in session.execute(DEFINED_BY, [list(oids), xids])]

    def _step(self, commit: RowChanges, redefined: set[int]) -> Step:
        transaction = self._namer.describe(self._incident.point.timeline, commit)
        effects = []
        if created := redefined & commit.created:
            effects.append(f"created {self._listed(created)}")
        if altered := redefined - commit.created:
            effects.append(f"altered {self._listed(altered)}")
        if transaction.tables:
            effects.append(transaction.summary)
        return Step(str(transaction.id), commit.time, "; ".join(effects))

    def _listed(self, oids: Collection[int]) -> str:
        return format_names(".".join(self._names[oid]) for oid in oids)
