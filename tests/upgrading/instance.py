"""An instance of an earlier release, with the database "shop", that a test uses and then upgrades."""

import json
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.jobs.pitr.streamed import run
from tests.workers import CHECKOUT, SHORT, process_environment

ACCOUNTS = """
CREATE TABLE {0} (id serial PRIMARY KEY, name text, plan text DEFAULT 'pro');
INSERT INTO {0} (name) SELECT md5(n::text) FROM generate_series(1, 100) n
"""


@dataclass
class Instance:
    checkout: Path
    environment: dict

    def attempt(self, *arguments):
        argv = [sys.executable, "manage.py", *arguments]
        return subprocess.run(
            argv, cwd=self.checkout, env=self.environment, capture_output=True, text=True, check=False
        )

    def run(self, *arguments):
        done = self.attempt(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def result(self, *arguments):
        return json.loads(self.run(*arguments, "--json").splitlines()[-1])

    def preview(self, *options):
        return self.result("repair", "shop", *options, "--preview")["id"]

    def history(self, table):
        """Return a history's job, and an option for each of its transactions."""
        job = self.result("history", "shop", f"--table={table}", "--only=updated", "--only=deleted")
        return job, [f"--transaction={entry['transaction']}" for entry in job["history"]["entries"]]

    def protect(self):
        self.run("pitr", "enable", "shop", "--no-drills")
        self.run("pitr", "base-backup", "shop")

    def upgrade(self):
        self.checkout = CHECKOUT
        assert "Applying " in self.run("migrate")

    @contextmanager
    def working(self):
        argv = [sys.executable, "manage.py", "runworker"]
        with subprocess.Popen(argv, cwd=self.checkout, env=self.environment) as worker:
            try:
                yield
            finally:
                worker.terminate()


@contextmanager
def installed(checkout, metadata_url, source):
    with tempfile.TemporaryDirectory() as home:
        Path(home).chmod(0o755)
        made = Instance(checkout, process_environment(**SHORT, DATABASE_URL=metadata_url, PGBR_HOME=home))
        made.run("migrate")
        made.run("user", "login-link")
        made.run("database", "add", "shop", "--url", source.superuser_url("shop"))
        yield made


def plans(source, table):
    return dict(run(source, f"SELECT plan, count(*) FROM {table} GROUP BY 1"))
