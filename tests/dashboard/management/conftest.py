"""Fixtures that run management commands, either in this process or in a subprocess."""

from __future__ import annotations

import io
import json
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.core.management.base import CommandError

from pgbr.command_names import module_of, split_name
from tests.workers import CHECKOUT, database_url, process_environment


@dataclass(frozen=True)
class Said:
    """A command's exit status and output."""

    code: int
    out: str
    err: str

    @property
    def objects(self) -> list[dict[str, Any]]:
        """Parse stdout, which must contain only JSON objects, one per line."""
        return [json.loads(line) for line in self.out.splitlines()]


Call = Callable[..., Said]


@pytest.fixture
def call(monkeypatch: pytest.MonkeyPatch) -> Call:
    """Return a function that runs a command in this process, inside the test's transaction.

    Example: `call("list_jobs", "--json", stdin="...")`. Under any name, it waits only with `--wait`.
    """

    def run(*words: str, stdin: str = "") -> Said:
        name, arguments = split_name(words)
        out, err = io.StringIO(), io.StringIO()
        monkeypatch.setattr(sys, "stdin", io.StringIO(stdin))
        try:
            call_command(module_of(name), *arguments, stdout=out, stderr=err)
        except CommandError as error:
            return Said(error.returncode, out.getvalue(), err.getvalue() + str(error))
        except SystemExit as end:
            return Said(int(end.code or 0), out.getvalue(), err.getvalue())
        return Said(0, out.getvalue(), err.getvalue())

    return run


@pytest.fixture
def manage(transactional_db: None) -> Call:
    """Return a function that runs `python manage.py` against the test database.

    Example: `manage("list_jobs", "--json", stdin="...", VARIABLE="...")`.
    """

    def run(*arguments: str, stdin: str = "", **environment: Any) -> Said:
        done = subprocess.run(
            [sys.executable, "manage.py", *arguments],
            cwd=CHECKOUT,
            env=process_environment(**environment),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        return Said(done.returncode, done.stdout, done.stderr)

    return run


@pytest.fixture
def url(db: None) -> str:
    """Return the URL of a real database to back up: the test database, as a non-superuser."""
    return database_url()


@pytest.fixture
def shop(superuser: User, url: str) -> str:
    """Register a database for the first superuser and return its name."""
    from jobs.databases import registration

    return registration.register(superuser, "shop", url, by=superuser).name
