"""A repair works on columns that are named like anything in pgbr's own SQL."""

import ast
import re
from pathlib import Path

import pytest

import jobs.repair
from jobs.repair.engine.staging.fit import RESERVED
from jobs.undo import operations
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow
SYSTEM_COLUMNS = {"ctid", "tableoid", "xmin", "xmax", "cmin", "cmax"}
SQL = re.compile(r"\b(SELECT|FROM|WHERE|JOIN|AS|SET|WHEN|AND|USING|TABLE|ON)\b")


def names_in_sql():
    names = {"is_deleted"}
    for path in Path(jobs.repair.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            text = node.value if isinstance(node, ast.Constant) else None
            if isinstance(text, str) and SQL.search(text) and not text.rstrip().endswith("."):
                names.update(re.findall(r"\b[a-z][a-z0-9_]*\b", text))
    return sorted(name for name in names - SYSTEM_COLUMNS - {"id"} if not RESERVED.fullmatch(name))


def test_no_name_of_a_column_matters(repairs):
    columns = ", ".join(f'"{name}" bool' for name in names_in_sql())
    shop = repairs.start(f"""
        CREATE TABLE users (id serial PRIMARY KEY, credit int DEFAULT 0, {columns});
        CREATE TABLE visits (id int REFERENCES users, credit int DEFAULT 0, {columns});
        INSERT INTO users (credit) SELECT 0 FROM generate_series(1, 5); INSERT INTO visits VALUES (1), (3)""")
    start = shop.store()
    first = shop.commit("UPDATE users SET credit = 10; UPDATE visits SET credit = 10")
    shop.run(
        "UPDATE users SET is_deleted = true WHERE id IN (1, 3); UPDATE users SET credit = 11 WHERE id = 2"
    )
    last = shop.commit("""UPDATE users SET credit = credit + 10;
        INSERT INTO users (is_deleted) VALUES (false);
        DELETE FROM visits WHERE id = 3; DELETE FROM users WHERE id IN (3, 5)""")
    shop.run("ALTER SEQUENCE users_id_seq RESTART 5; INSERT INTO users (credit) VALUES (7)")
    users = "SELECT credit FROM users ORDER BY id"
    damaged = shop.run(users)

    for options, expected in (
        (
            [*each(first, last), "--adjust-column=users.credit", "--discard-edit=is_deleted"],
            [0, 1, 0, 0, 7, 0],
        ),
        ([f"--at={start}", "--until=now", "--table", "users", "visits"], [0, 0, 0, 0, 7, 0]),
        ([f"--at={start}", "--table=users"], [20, 21, 0, 20, 7, 0]),
    ):
        preview = repairs.repair(*options, "--where=users.id<6", "--preview")
        job = repairs.repair(f"--apply={preview.id}", "--skip-conflicts", "--accept=likely-duplicates")
        assert shop.run(users) == expected
        operations.undo(job, by=shop.user)
        assert shop.run(users) == damaged
