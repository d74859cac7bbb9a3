"""The demo's second part: a user's commands trace a missing order to a wrong DELETE, and revert that."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable

from dashboard.management.demo import compare, steps
from dashboard.management.demo.compare import RowComparison
from dashboard.management.demo.sample import DemoFailed
from dashboard.management.demo.temporary_instance import METADATA, TemporaryInstance
from pgbr.invocation import command

SHOP = "shop"
TABLES = ("orders", "order_lines")
SCHEMA_SQL = """
CREATE TABLE orders (id serial PRIMARY KEY, customer text NOT NULL, state text NOT NULL);
CREATE TABLE order_lines (
    id serial PRIMARY KEY, order_id integer NOT NULL REFERENCES orders ON DELETE CASCADE, price numeric
);
CREATE INDEX ON order_lines (order_id)
"""
ADD_ORDERS_SQL = """
WITH added AS (
    INSERT INTO orders (customer, state)
    SELECT 'customer' || n || '@example.org', (ARRAY['placed', 'paid', 'shipped', 'returned'])[1 + n %% 4]
    FROM generate_series(1, %s::integer) AS n
    RETURNING id
)
INSERT INTO order_lines (order_id, price)
SELECT id, id * line %% 90 + 0.95 FROM added, generate_series(1, 2) AS line
"""
MISTAKE_SQL = "DELETE FROM orders WHERE state = 'paid'"
CUSTOMER = "customer45@example.org"  # who had a paid order
EARLIER_ORDERS, LATER_ORDERS = 5000, 100
IS_STREAMING_SQL = "SELECT 1 FROM pitr_servers WHERE caught_up_at IS NOT NULL"

PrintLine = Callable[[str], None]


def make_and_revert(instance: TemporaryInstance, print_line: PrintLine) -> list[RowComparison]:
    """Delete rows, add others and revert the deletion. Compare the result with the rows read on the way."""
    with instance.connect(METADATA) as session:
        session.execute(f"CREATE DATABASE {SHOP}")
    with instance.connect(SHOP) as shop:
        shop.execute(SCHEMA_SQL)
        shop.execute(ADD_ORDERS_SQL, [EARLIER_ORDERS])
        print_line(f"\nsetup     {SHOP} has {EARLIER_ORDERS:,} orders, and pgbr starts to stream its WAL")
        _enable_pitr(instance, print_line)

        original = compare.read_rows(shop, TABLES)
        count = shop.execute(MISTAKE_SQL).rowcount
        print_line(f"mistake   {MISTAKE_SQL} removes {count:,} orders and their lines")
        untouched = compare.read_rows(shop, TABLES)
        shop.execute(ADD_ORDERS_SQL, [LATER_ORDERS])
        print_line(f"later     {LATER_ORDERS} new orders arrive, which restoring a backup would lose")
        expected = {
            "deleted by mistake": original - untouched,
            "written afterwards": compare.read_rows(shop, TABLES) - untouched,
            "untouched": untouched,
        }

        _revert(instance, _find_transaction(instance, print_line), print_line)
        return compare.compare_rows(expected, compare.read_rows(shop, TABLES))


def _enable_pitr(instance: TemporaryInstance, print_line: PrintLine) -> None:
    # Other users can read the password in this argument, but cannot reach the server's private socket.
    instance.run("database", "add", SHOP, "--url", instance.url(SHOP))
    arguments = f"pitr enable {SHOP}"
    print_line(f"          $ {command(arguments)}")
    enabled = json.loads(instance.run(*arguments.split(), "--json"))
    instance.run("job", "wait", enabled["base_backup_id"])
    deadline = time.monotonic() + steps.TIMEOUT_SECONDS
    with instance.connect(METADATA) as session:
        while not session.execute(IS_STREAMING_SQL).fetchone():
            instance.check("The start of WAL streaming", deadline)
            time.sleep(steps.POLL_SECONDS)


def _find_transaction(instance: TemporaryInstance, print_line: PrintLine) -> str:
    print_line(f"symptom   {CUSTOMER} reports that an order is gone")
    arguments = f"history {SHOP} --search {CUSTOMER}"
    print_line(f"find      $ {command(arguments)}")
    output = instance.run(*arguments.split())
    for line in output.splitlines():
        print_line(f"          {line}".rstrip())
    found = re.search(r"--transaction ([0-9A-F-]+) ", output)
    if found is None:
        raise DemoFailed("The search did not find exactly one transaction. See above.")
    return found[1]


def _revert(instance: TemporaryInstance, transaction: str, print_line: PrintLine) -> None:
    arguments = f"repair {SHOP} --transaction {transaction} --yes"
    print_line(f"revert    $ {command(arguments)}")
    for line in instance.run(*arguments.split()).splitlines():
        if not line.lstrip().startswith("undo"):  # That command would not find the job after the demo.
            print_line(f"          {line}")
