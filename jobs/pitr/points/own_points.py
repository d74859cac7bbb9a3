"""Telling pgbr's own drops and truncations from a user's, by the names of the objects that pgbr creates."""

from __future__ import annotations

import re

from django.db.models import Exists, OuterRef, Q, QuerySet

from jobs.models import MigrationJob, RestoreJob
from jobs.models.pitr import PitrServer, RecoveryPoint
from jobs.pitr.points.scrubs import is_scrub
from jobs.target.names import OWN_NAME, TEMPORARY_NAME, is_own_name
from pgbr.postgres.client.undo_names import TABLE_NAME
from pgbr.postgres.wal.tables import REPACK_NAME, REPACK_SCHEMA


def is_own(point: RecoveryPoint) -> bool:
    """Return whether the point is of an undo table, or is the drop of a temporary or previous database.

    A table in a previous database is the user's: it may have been dropped before the database was renamed.
    """
    if point.relation_oid:
        return re.fullmatch(TABLE_NAME, point.table_name, re.DOTALL) is not None
    return is_own_name(point.database_name)


def user_points(*servers: PitrServer) -> QuerySet[RecoveryPoint]:
    """Return the points to list, newest first. Earlier releases also stored pgbr's own and pg_repack's.

    Those of one transaction are in the order in which they were saved, with partitions last.
    """
    in_temporary_database = Q(database_name__regex=f"^{TEMPORARY_NAME}$")
    # A point has an outdated database name if the source was unreachable after the swap.
    for model in (RestoreJob, MigrationJob):
        swapped = model.objects.filter(landed_oid=OuterRef("database_oid"), completed_at__lt=OuterRef("time"))
        in_temporary_database &= ~Q(Exists(swapped))
    own = Q(table_name__regex=f"^{TABLE_NAME}$") | Q(relation_oid=0, database_name__regex=OWN_NAME)
    own |= Q(schema_name=REPACK_SCHEMA, table_name__regex=f"^{REPACK_NAME}$")
    points = RecoveryPoint.objects.filter(~is_scrub(), server__in=servers).exclude(
        own | in_temporary_database
    )
    return points.order_by("-time", "-stop_lsn", "pk")
