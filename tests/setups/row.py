"""The columns of the table of set-ups."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from pathlib import Path

from tests.add_ons import private_server
from tests.servers import SUPERUSER, TestServer
from tests.setups.advice import Advice
from tests.setups.judges import Place, Query
from tests.setups.limits import Limit

SQL = Path(__file__).with_name("sql")


class Operation(Enum):
    """What a user does with a set-up. They run in this order, and each value is a method of `Operations`."""

    DRILL = "drill"
    NEW = "new_database"
    PREPARED = "database_created_beforehand"
    SECOND_SERVER = "second_server"
    MIGRATION = "migration"
    EMPTIED_TABLE = "emptied_table"
    TABLE_BACKUP = "table_backup"
    DROPPED_TABLE = "dropped_table"
    CLEAN = "clean"
    REPLACE = "replace"
    MANAGED_RESTORE = "managed_restore"
    MANAGED_MIGRATION = "managed_migration"
    PARALLEL_RESTORE = "parallel_restore"
    PARALLEL_MIGRATION = "parallel_migration"
    EMPTY_STAGING = "empty_staging"
    WORKING_STAGING = "working_staging"
    OUTDATED_STAGING = "outdated_staging"


MANAGED = frozenset({Operation.MANAGED_RESTORE, Operation.MANAGED_MIGRATION})
REFRESHES = frozenset({Operation.EMPTY_STAGING, Operation.WORKING_STAGING, Operation.OUTDATED_STAGING})
# Each of these is a separate test case, so that CI can run a few. The others share one for each set-up.
RECOMMENDED = MANAGED | REFRESHES | {Operation.PARALLEL_RESTORE, Operation.PARALLEL_MIGRATION}
BASIC = frozenset(Operation) - RECOMMENDED

CREATED_BEFOREHAND = frozenset({Operation.PREPARED, Operation.PARALLEL_RESTORE})
ELSEWHERE = MANAGED | {Operation.SECOND_SERVER, Operation.MIGRATION, Operation.PARALLEL_MIGRATION}
WHOLE_DATABASE = ELSEWHERE | {
    Operation.NEW,
    Operation.PREPARED,
    Operation.REPLACE,
    Operation.PARALLEL_RESTORE,
}
EXTENDED = WHOLE_DATABASE | REFRESHES | {Operation.DRILL, Operation.EMPTIED_TABLE, Operation.DROPPED_TABLE}
# Each operation costs about a second, so a set-up gets the other two only if they treat it differently.
USUAL = EXTENDED - {Operation.PREPARED, Operation.EMPTIED_TABLE}


@dataclass(frozen=True)
class Setup:
    """One row of the table. A superuser runs `sql/NAME.sql` with psql, in the database postgres.

    - `queries` are the application's logins, and `tables` are those that an accident empties or drops.
    - `reader` is the role that dumps, and `restorer` the one that restores. An empty server has only its
      superuser, unless `provider` names an SQL file that a managed service runs on each of its servers.
    - `needs_superuser` means that a refresh needs one, for the application's objects, owners or settings.
    - `preinstalled` has the statements with which a managed service provides extensions in an empty database.
      `managed_error` is in the error of a move to such a service that cannot work.
    - `schema` limits the backup and the migration. See `Judge` for `server_state`.
    - `gaps` is a pattern that each gap of the drill must match. Without it, the drill must have none.
    - `drill_error` is in the error of a drill that must fail, because the backup needs manual steps.
      `refresh_error` is the same for a refresh, which must then leave staging unchanged.
    - `advice` has the operations in which the check must give each piece of advice, which is then followed.
      Any other warning excuses nothing.
    - `limits` has the operations after which definitions differ in a way that the manual states.
    - `access_warnings` has the operations that must report changed access. The statements are then run.
      In any other operation, such a report is a fault.
    - `access_stops` has those of the refreshes among them that must stop until the loss is accepted.
    """

    name: str
    queries: Sequence[Query]
    tables: Sequence[str]
    database: str = "live"
    server: Callable[[], AbstractContextManager[TestServer]] = partial(private_server, 17)  # noqa: RUF009
    provider: str = ""
    reader: str = SUPERUSER
    restorer: str = SUPERUSER
    needs_superuser: bool = False
    preinstalled: str = ""
    schema: str = ""
    server_state: Sequence[str] = ()
    operations: Set[Operation] = USUAL
    gaps: str = ""
    drill_error: str = ""
    refresh_error: str = ""
    managed_error: str = ""
    advice: Mapping[Advice, Set[Operation]] = field(default_factory=dict)
    limits: Mapping[Limit, Set[Operation]] = field(default_factory=dict)
    access_warnings: Set[Operation] = frozenset()
    access_stops: Set[Operation] = frozenset()

    def __str__(self) -> str:
        return self.name

    @property
    def inserts(self) -> list[tuple[str, str]]:
        return [(query.role, query.text) for query in self.queries if "INSERT" in query.text]

    @contextmanager
    def empty_server(self) -> Iterator[TestServer]:
        with self.server() as server:
            if self.provider:
                _load(server, self.provider)
            yield server

    @contextmanager
    def source(self) -> Iterator[Place]:
        with self.empty_server() as server:
            _load(server, self.name)
            yield Place(server, self.database)


def _load(server: TestServer, name: str) -> None:
    script = str(SQL / f"{name}.sql")
    Place(server, "postgres").run("psql", "--no-psqlrc", "--set", "ON_ERROR_STOP=1", "--file", script)
