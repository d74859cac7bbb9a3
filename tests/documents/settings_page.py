"""Generates the tables in docs/configuration.md from .env.example and the code that reads each variable."""

from __future__ import annotations

import re
from typing import NamedTuple

from pgbr.paths import ROOT

PAGE = ROOT / "docs" / "configuration.md"
EXAMPLE = ROOT / ".env.example"
# Maps each reader function in pgbr/env.py to the type of value that it accepts.
VALUES = {
    "text": "text",
    "secret": "secret",
    "comma_list": "list",
    "networks": "list",
    "origins": "list",
    "url": "URL",
    "integer": "number",
    "seconds": "seconds",
    "boolean": "boolean",
    "choice": "choice",
    "_s3_option": "text",
}
READ = re.compile(rf"""\b({"|".join(VALUES)})\(\s*"([A-Z][A-Z0-9_]+)\"""")
SECTION = re.compile(r"# (.+?) -{3,}")
VARIABLE = re.compile(r"#?([A-Z][A-Z0-9_]+)=(.*)")


class Variable(NamedTuple):
    """A variable in .env.example. `example` is its default, if any; `words` describes it in Markdown."""

    section: str
    name: str
    example: str
    words: str


def read_by_pgbr() -> dict[str, str]:
    """Map each variable that pgbr reads to the type of value that it accepts."""
    sources = "".join(path.read_text() for path in sorted((ROOT / "pgbr").rglob("*.py")))
    return {name: VALUES[reader] for reader, name in READ.findall(sources)}


def described() -> list[Variable]:
    """Return the variables in .env.example, in file order."""
    found, section, comments = [], "", list[str]()
    for line in EXAMPLE.read_text().splitlines():
        if heading := SECTION.fullmatch(line):
            section = heading[1]
        elif variable := VARIABLE.fullmatch(line):
            found.append(Variable(section, variable[1], variable[2], " ".join(comments)))
            comments = []
        elif line:
            comments.append(_as_markdown(line.removeprefix("# ")))
        else:
            comments = []
    return found


def _as_markdown(line: str) -> str:
    return f"`{line}`" if line.startswith("python3 ") else line.replace("|", "\\|")


def reference() -> str:
    values, lines, section = read_by_pgbr(), [], ""
    for variable in described():
        if variable.section != section:
            section = variable.section
            lines.append(
                f"\n## {section}\n\n| Variable | Type | Default | Description |\n|---|---|---|---|\n"
            )
        lines.append(_row(variable, values.get(variable.name, "text")))
    return "".join(lines)


def _row(variable: Variable, takes: str) -> str:
    unit = next((unit for unit in ("bytes", "days") if variable.name.endswith(unit.upper())), takes)
    default = f"`{variable.example}`" if variable.example and takes != "secret" else ""
    return f"| `{variable.name}` | {unit} | {default} | {variable.words} |\n"
