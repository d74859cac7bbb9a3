"""Loading a bounded number of stored changes, in such a way that frequent ones displace no rare one."""

from __future__ import annotations

from typing import Any

from django.db import connection
from django.db.models import BigIntegerField, Count, F, QuerySet, Sum, Value
from django.db.models.expressions import RawSQL

from jobs.models.pitr import LargeTransaction, RecoveryPoint

MAX_CHANGES = 1000
MAX_ROWS_PER_SHAPE = 200
MIN_CHANGES_PER_SHAPE = 5  # even if each has hundreds of recovery points
# Transactions of one shape did the same to the same tables, and their sizes differ by less than half.
TRANSACTION_SHAPE = """
hashtextextended(concat(
    server_id, database_name, is_drastic, dropped_columns, floor(ln(lost_rows + 1) / ln(2)),
    jsonb_path_query_array(tables, '$[*].schema'),
    jsonb_path_query_array(tables, '$[*] ? (@.deleted > 0).table'),
    jsonb_path_query_array(tables, '$[*] ? (@.updated > 0).table')
), 0)
"""
# Work tables often have a serial number or a time in their names.
POINT_SHAPE = """
hashtext(concat_ws(' ', server_id, database_name, kind, schema_name,
    CASE WHEN kind = 'drop_table' AND oldest_partition_of = ''
        THEN regexp_replace(table_name, '[0-9]{3,}', '', 'g') ELSE table_name END
))
"""
# The shapes take turns. So do the hours within a shape, because they show whether it is routine.
SAMPLE = """
WITH by_hour AS (
    SELECT *, row_number() OVER (
        PARTITION BY shape, floor(date_part('epoch', time) / 3600) ORDER BY time DESC
    ) AS place
    FROM ({changes}) changes
), by_shape AS (
    SELECT key, time, row_number() OVER turns AS turn, sum(weight) OVER turns AS loaded
    FROM by_hour WINDOW turns AS (PARTITION BY shape ORDER BY place, time DESC ROWS UNBOUNDED PRECEDING)
)
SELECT key FROM by_shape WHERE turn <= %s OR loaded <= %s ORDER BY turn, time DESC LIMIT %s
"""


def sample_transactions(rows: QuerySet[LargeTransaction]) -> QuerySet[LargeTransaction]:
    shape = RawSQL(TRANSACTION_SHAPE, (), BigIntegerField())  # noqa: S611  # nosec B611
    changes = rows.values("time", key=F("pk"), shape=shape, weight=Value(1))
    return LargeTransaction.objects.filter(pk__in=_sample(changes))


def sample_points(points: QuerySet[RecoveryPoint]) -> QuerySet[RecoveryPoint]:
    """Return all the points of some transactions."""
    shape = RawSQL(POINT_SHAPE, (), BigIntegerField())  # noqa: S611  # nosec B611
    changes = points.values("server", "time", key=F("stop_lsn")).annotate(
        shape=Sum(shape), weight=Count("pk")
    )
    return points.filter(stop_lsn__in=_sample(changes))


def _sample(changes: QuerySet[Any, Any]) -> list[int]:
    """Return the `key` of each change to load. Each also has a `time`, `shape` and `weight` in rows."""
    query, parameters = changes.order_by().query.sql_with_params()
    limits = (MIN_CHANGES_PER_SHAPE, MAX_ROWS_PER_SHAPE, MAX_CHANGES)
    with connection.cursor() as cursor:
        cursor.execute(SAMPLE.format(changes=query), (*parameters, *limits))
        return [key for (key,) in cursor.fetchall()]
