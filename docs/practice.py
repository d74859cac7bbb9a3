"""The tutorial's practice server, with the database `shop`. See docs/tutorial.md.

It is a second PostgreSQL server in PGBR_HOME/practice, so it shares nothing with pgbr's metadata database.
It requires a random password, and accepts only local connections.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from pgbr.embedded import server
from pgbr.embedded.home import Config, Connection, make_directories
from pgbr.postgres.servers.os_user import LocalServerError

DATABASE = "shop"
SAMPLE_SQL = """
CREATE TABLE customers (id serial PRIMARY KEY, email text NOT NULL);
CREATE TABLE orders (
    id serial PRIMARY KEY,
    customer_id int NOT NULL REFERENCES customers,
    item text NOT NULL DEFAULT 'Gift card',
    status text NOT NULL DEFAULT 'open',
    total numeric NOT NULL
);
INSERT INTO customers (email) SELECT 'customer' || n || '@example.com' FROM generate_series(1, 100) AS n;
INSERT INTO orders (customer_id, status, total)
SELECT (n - 1) / 10 + 1, (ARRAY['open', 'paid'])[n % 2 + 1], n % 90 + 9.50 FROM generate_series(1, 1000) AS n;
UPDATE orders SET item = 'Walnut desk' WHERE id = 64;
"""


def start(home: Path) -> None:
    """Start the server, and create the sample database unless it exists."""
    _share_programs(home)
    admin = server.superuser(home)
    with admin.connect() as session:
        # pgbr refuses to enable point-in-time recovery while this is unlimited.
        session.execute("ALTER SYSTEM SET max_slot_wal_keep_size = '1GB'")
        session.execute("SELECT pg_reload_conf()")
        if not session.execute("SELECT 1 FROM pg_database WHERE datname = %s", [DATABASE]).fetchone():
            session.execute(f"CREATE DATABASE {DATABASE}")
    with replace(admin, dbname=DATABASE).connect() as session:
        if session.execute("SELECT to_regclass('customers')").fetchone() == (None,):
            session.execute(SAMPLE_SQL)
    print(f"The practice server is running at 127.0.0.1:{admin.port}, with the database {DATABASE}.")


def _share_programs(home: Path) -> None:
    """Link the server to the PostgreSQL programs that pgbr downloads, which saves a second download."""
    config = Config(home)
    make_directories(config, server.account_for(config))
    shared = Config(home.parent).programs
    shared.mkdir(exist_ok=True)
    if not config.programs.is_symlink():
        config.programs.symlink_to(shared)


def connection(home: Path, database: str) -> Connection:
    if not server.status(home).running:
        sys.exit("The practice server is not running. Start it with `python docs/practice.py start`.")
    return replace(server.superuser(home), dbname=database)


def run_sql(home: Path, database: str, statement: str) -> int:
    """Run the statement with psql, and return its exit status."""
    target = connection(home, database)
    tools = server.programs_for_new_server(Config(home))
    login = {
        "PGHOST": target.host,
        "PGPORT": str(target.port),
        "PGUSER": target.user,
        "PGPASSWORD": target.password,
    }
    psql = [str(tools.bin / "psql"), "--no-psqlrc", "--pset=pager=off", "--command", statement]
    environment = tools.environment() | login | {"PGDATABASE": database}
    return subprocess.run(psql, env=environment, check=False).returncode


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Manage the tutorial's practice server.")
    actions = parser.add_subparsers(dest="action", required=True)
    actions.add_parser("start", help="start the server, and create the database shop")
    actions.add_parser("url", help="print the URL of shop, including the password")
    sql = actions.add_parser("sql", help="run a statement with psql")
    sql.add_argument("statement")
    sql.add_argument("--database", default=DATABASE, help=f"default: {DATABASE}")
    actions.add_parser("stop", help="stop the server")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    if not os.environ.get("PGBR_HOME"):
        sys.exit('PGBR_HOME is not set. Run the lines under "Prepare the terminal" in docs/tutorial.md.')
    home = Path(os.environ["PGBR_HOME"]).absolute() / "practice"
    if arguments.action == "start":
        start(home)
    elif arguments.action == "url":
        print(connection(home, DATABASE).url)
    elif arguments.action == "sql":
        sys.exit(run_sql(home, arguments.database, arguments.statement))
    else:
        server.stop(home)
        print("The practice server is stopped.")


if __name__ == "__main__":
    try:
        main()
    except LocalServerError as error:
        sys.exit(str(error))
