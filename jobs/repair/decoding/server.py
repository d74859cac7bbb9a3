"""The temporary server that has a base backup's catalogs, but none of its large tables."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from jobs.pitr.recovery import replay
from jobs.pitr.recovery.partial_recovery import Part
from jobs.pitr.recovery.reading import APPLICATION_NAME, with_extensions
from jobs.pitr.recovery.replay import Progress, Recovered
from jobs.pitr.recovery.skipped_relations import Wanted
from jobs.pitr.recovery.target import Route
from jobs.repair.decoding.decoder import MISSING_LIBRARY, load_libraries
from jobs.runtime.control import JobControl
from pgbr.postgres.client.connection.session import Session


@contextmanager
def recovered_catalogs(
    route: Route, database_oid: int, folder: Path, control: JobControl, progress: Progress
) -> Iterator[Recovered]:
    """Run the server for the block. `route` should end as soon as its base backup is consistent."""
    catalogs = Part(Wanted(oids=[database_oid], has_table=lambda _: False))
    with (
        replay.replayed(route, folder, control, progress, catalogs) as (server, stop),
        replay.opened(server, route, stop) as recovered,
    ):
        yield recovered


def connect_with_libraries(recovered: Recovered, name: str, type_oids: list[int], folder: Path) -> Session:
    """Connect to a database, after switching to programs with the types' libraries if there are any."""
    connect = partial(recovered.login.replace_database(name).connect, folder, APPLICATION_NAME)

    def load() -> None:
        with connect() as session:
            load_libraries(session, type_oids)

    with suppress(*MISSING_LIBRARY):  # The other types can still be printed.
        with_extensions(recovered, name, load)
    return connect()
