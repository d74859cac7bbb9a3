"""The last step of a recovery drill, which proves that this worker can print the rows of a history."""

from __future__ import annotations

import struct
from dataclasses import replace
from pathlib import Path

from psycopg import postgres

from jobs.drill.recovery.processor import PitrDrillProcessor
from jobs.pitr.recovery.reading import APPLICATION_NAME
from jobs.pitr.recovery.replay import Progress, as_recovery_failure
from jobs.pitr.recovery.target import Route, plan_route
from jobs.repair.decoding.catalog import ValueType, read_catalog
from jobs.repair.decoding.decoder import Decoder
from jobs.repair.decoding.server import recovered_catalogs
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed

NO_DATABASE = 0  # The templates are recovered in any case.
# Each has its type, its bytes in a stored row, and its text.
KNOWN_VALUES = (
    ("int4", struct.pack("=i", -42), "-42"),
    ("date", struct.pack("=i", 366), "2001-01-01"),  # in days since 2000
    ("text", b"\x0bpgbr", "pgbr"),  # after a short header
)


class DrillWithRows(PitrDrillProcessor):
    def __init__(self) -> None:
        super().__init__(check_rows=print_known_values)


def print_known_values(route: Route, folder: Path, control: JobControl) -> None:
    """Decode values as a history does, on a server from the route's base backup. Raise `JobFailed`."""
    progress = Progress()
    earliest = replace(route.target, at=route.plan.base.consistent_at)
    with as_recovery_failure(control, progress):
        to_catalogs = control.retry_on_outage(lambda: plan_route(earliest))
        with (
            recovered_catalogs(to_catalogs, NO_DATABASE, folder, control, progress) as recovered,
            recovered.login.connect(folder, APPLICATION_NAME) as session,
        ):
            decoder = Decoder(session, read_catalog(session))
            for type_name, datum, expected in KNOWN_VALUES:
                codec = decoder.codec(ValueType(postgres.types[type_name].oid, collation=0))
                printed = codec.texts([datum]).get(datum) if codec else None
                if printed != expected:
                    raise JobFailed(f"The {type_name} value {expected!r} was printed as {printed!r}.")
