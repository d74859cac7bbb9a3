"""The one row that someone complains about after each accident."""

from collections.abc import Mapping
from dataclasses import dataclass

import psycopg


@dataclass(frozen=True)
class Symptom:
    """`row` has a key, or all values if there is none. `fault` is "missing", "extra" or "wrong".

    In a wrong row, `column` should have the text `value`.
    """

    table: str
    row: Mapping[str, object]
    fault: str
    column: str = ""
    value: str = ""

    def is_real(self, live: psycopg.Connection, twin: psycopg.Connection) -> bool:
        if self.fault == "extra":
            return self._count(live) > self._count(twin)
        return self._count(live) < self._count(twin)

    def _count(self, conn: psycopg.Connection) -> int:
        values = dict(self.row)
        if self.column:
            values[self.column] = self.value
        condition = " AND ".join(f"{name} = '{value}'" for name, value in values.items())
        try:
            return conn.execute(f"SELECT FROM {self.table} WHERE {condition}".encode()).rowcount
        except psycopg.errors.UndefinedColumn:
            return 0


CUSTOMER, ROW = {"login": "c1028"}, {"id": 505}
LOST_CUSTOMER = Symptom("customers", CUSTOMER, "missing")
LOST_ORDER = Symptom("orders", ROW, "missing")
WRONG_PHONE = Symptom("customers", CUSTOMER, "wrong", "phone", "555-1028")
WRONG_PRICE = Symptom("products", ROW, "wrong", "price", "60.25")

SYMPTOMS = {
    "update-without-where": WRONG_PRICE,
    "delete-with-cascade": Symptom("customers", {"login": "c1029"}, "missing"),
    "script-row-by-row": Symptom("customers", {"login": "c1037"}, "wrong", "plan", "pro"),
    "script-deletes-row-by-row": Symptom("events", {"id": 501}, "missing"),
    "job-updates-in-batches": Symptom("orders", ROW, "wrong", "status", "paid"),
    "job-purges-in-batches": LOST_ORDER,
    "long-bug-blanks-a-column": WRONG_PHONE,
    "long-bug-deletes-rows": LOST_ORDER,
    "migration-with-ddl-and-update": Symptom("customers", CUSTOMER, "wrong", "plan", "pro"),
    "orm-drops-and-adds-a-column": WRONG_PHONE,
    "dropped-column": WRONG_PHONE,
    "ban-with-shared-totals": Symptom("comments", {"id": 501}, "wrong", "removed", "f"),
    "comments-deleted-then-added": Symptom("comments", {"id": 501}, "missing"),
    "fee-then-equal-deposit": Symptom("customers", CUSTOMER, "wrong", "balance", "100.00"),
    "truncate-then-sign-ups": LOST_CUSTOMER,
    "test-suite-on-production": LOST_CUSTOMER,
    "tenant-across-40-tables": Symptom("tenants", {"name": "Tenant 3"}, "missing"),
    "import-run-twice": Symptom("products", {"id": 5505}, "extra"),
    "stock-delivery-booked-twice": Symptom("products", ROW, "wrong", "stock", "500"),
    "staging-scrub-on-production": Symptom("customers", CUSTOMER, "wrong", "email", "c1028@example.com"),
    "json-replaced-not-merged": Symptom(
        "customers", CUSTOMER, "wrong", "settings", '{"theme": 0, "digest": true}'
    ),
    "time-zone-shifted-twice": Symptom("orders", ROW, "wrong", "due", "2026-01-22 01:00:00"),
    "wrong-partition-truncated": Symptom("events", {"id": 501}, "missing"),
    "deduplication-without-a-key": Symptom("page_views", {"path": "/page/25", "visitor": 5}, "missing"),
    "lossy-type-change": WRONG_PRICE,
    "cleanup-with-an-unlogged-table": Symptom("events", {"id": 500}, "missing"),
    "wrong-prices-copied-to-orders": WRONG_PRICE,
}
