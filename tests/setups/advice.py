"""The warnings of the pre-flight check that a set-up may expect, and how a user follows them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import Enum

from jobs.runtime.summaries import ACCESS_PREFIX
from tests.setups.judges import Place


class Advice(Enum):
    """A pattern for a warning. Its groups are the statements to run and the options to add."""

    PASSWORDS = r"Set each password after the restore: (?P<after>.*;)"
    SERVER_RIGHTS = r"After the restore, have a PostgreSQL superuser run: (?P<after>.*;)"
    SETTINGS = r"database's settings .* have one run this after the restore: (?P<after>.*;)"
    OPEN_TO_ALL = r"Every role has .* To revoke it from the others, run: (?P<after>.*;)"
    # Only the job knows the ids of the scheduled jobs, so the statement is among its own warnings.
    INACTIVE_JOBS = r"will be restored inactive|To activate the jobs, run in \S+ (?P<after>.*;)"
    TWO_STEPS = (
        r"First use `(?P<first>.*?)`, and run in the restored database: (?P<between>.*;) "
        r"Then .* `(?P<second>.*?)`\.(?: Finally, run: (?P<after>.*;))?"
    )

    def find(self, warnings: Iterable[str]) -> list[re.Match[str]]:
        return [found for text in warnings if (found := re.search(self.value, text, re.DOTALL))]

    def part(self, group: str, warnings: Iterable[str]) -> str:
        """Return a group of the last warning that matches, or "" if it has none."""
        return self.find(warnings)[-1].groupdict().get(group) or ""


def access_scripts(warnings: Iterable[str]) -> list[str]:
    """Return the statements of each report of changed access, or "" for a report without any."""
    reports = [text for text in warnings if text.startswith(ACCESS_PREFIX)]
    return [text.partition("as an administrator:\n")[2] for text in reports]


def with_setting_values(statements: str, source: Place) -> str:
    """Fill in the values of the source's custom settings, which messages hide."""
    with source.connect() as session:
        settings = session.execute("SELECT unnest(setconfig) FROM pg_db_role_setting").fetchall()
    for (setting,) in settings:
        name, _, value = str(setting).partition("=")
        start = f'SET "{name.replace(".", '"."')}" TO'
        statements = statements.replace(f"{start} <its value>", f"{start} $${value}$$")
    return statements


def run_statements(target: Place, statements: str) -> None:
    """Run statements from a message as the superuser, after filling in the logins that it cannot know."""
    statements = re.sub(r"""("(\w+)" PASSWORD) '\.\.\.'""", r"\1 '\2'", statements)
    target.execute(re.sub("'USER'|'PASSWORD'", "'remote'", statements))
