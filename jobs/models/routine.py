"""The rules with which superusers mark recurring changes as routine, so that they raise no alarm."""

from __future__ import annotations

from django.db import models

from jobs.models.base import one_of
from jobs.models.pitr import ServerRow


class ChangeKind(models.TextChoices):
    DELETE = "delete", "DELETE from"
    UPDATE = "update", "UPDATE of"
    TRUNCATE = "truncate", "TRUNCATE"
    DROP_TABLE = "drop_table", "DROP TABLE"
    DROP_PARTITION = "drop_partition", "DROP of the oldest partitions of"
    DROP_DATABASE = "drop_database", "DROP DATABASE"


def counts_like(rows: int) -> tuple[int, int]:
    """Return the smallest and the largest row count that is like this one: half and twice as many."""
    return (rows + 1) // 2, rows * 2


def _counts(rows_by_table: dict[str, int]) -> str:
    return " and ".join(f"{rows:,} into {table}" for table, rows in sorted(rows_by_table.items()))


class RoutineRule(ServerRow):
    """A change that a superuser marked as routine. Its sizes count rows or partitions, or are 1.

    `inserts` has, for each marked delete or truncation with inserts, the rows inserted by table. Rules from
    1.4.0 lack it.
    """

    database_name = models.TextField()
    object_name = models.TextField()
    kind = models.CharField(max_length=20, choices=ChangeKind.choices)
    min_size = models.BigIntegerField()
    max_size = models.BigIntegerField()
    inserts = models.JSONField(null=True)

    class Meta:
        db_table = "pitr_routine_rules"
        constraints = [
            one_of("kind", ChangeKind, "pitr_routine_rules_kind"),
            models.UniqueConstraint(
                fields=["server", "database_name", "object_name", "kind", "min_size", "max_size"],
                name="pitr_routine_rules_once",
            ),
        ]

    def __str__(self) -> str:
        change = f"{self.get_kind_display()} {self.object_name}"
        if self.kind == ChangeKind.DROP_DATABASE:
            return change
        change += f" in {self.database_name}"
        if self.kind in (ChangeKind.DELETE, ChangeKind.UPDATE):
            change += f", {self.min_size:,} to {self.max_size:,} rows"
        if self.inserts and {} not in self.inserts:
            return f"{change}, with half to twice these inserts: {' or '.join(map(_counts, self.inserts))}"
        if self.kind == ChangeKind.DROP_PARTITION:
            return f"{change}, {self.max_size:,} at a time"
        return change
