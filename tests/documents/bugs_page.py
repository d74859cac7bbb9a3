"""Generates the table in docs/postgresql-bugs.md."""

from __future__ import annotations

from pgbr.postgres.known_bugs import INCREMENTALS, WARNING_BUGS, is_inferred
from pgbr.postgres.versions import Version, format_version
from tests.workers import CHECKOUT

PAGE = CHECKOUT / "docs" / "postgresql-bugs.md"


def table() -> str:
    lines = ["| Effect | What to update | Fixed in |", "|---|---|---|"]
    for bug in (INCREMENTALS, *WARNING_BUGS):
        components = ", ".join(bug.components).capitalize()
        releases = ", ".join(_release(version) for version in bug.fixed_in.items())
        lines.append(f"| {_sentence(bug.effect)} | {components} | {releases} |")
    return "\n".join(lines)


def _sentence(clause: str) -> str:
    if clause.startswith("pg_"):
        return f"{clause}."
    return f"{clause[0].upper()}{clause[1:]}."


def _release(version: Version) -> str:
    mark = "†" if is_inferred(version) else ""
    return format_version(version) + mark
