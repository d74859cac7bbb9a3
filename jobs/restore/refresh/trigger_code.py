"""Read from the code of a trigger or a rule where it stores values of rows.

PostgreSQL does not record what a function reads or writes, so this goes by its text. It may find a copy where
there is none, which the user can accept. All names are in lower case and unquoted.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

COMMENT_OR_STRING = re.compile(r"--[^\n]*|/\*.*?\*/|('[^']*')", re.DOTALL)
# These parts decide what happens, but store nothing.
NOT_STORED = re.compile(
    r"\b(?:if|elsif|when)\b[^;]*?\bthen\b|\breturn\s+(?:new|old|coalesce\(new, ?old\))\s*(?=;)"
    r"|\b(?:raise|perform\s+pg_notify|execute\s+(?:format\()?'notify)\b[^;]*"
)
INSERTS = re.compile(r"\b(?:insert|merge)\s+into\b|\bexecute\b")
REPLACES_ROWS = re.compile(r"\bdo\s+update\b|\bmerge\s+into\b|\bdelete\s+from\b")
INSERTED_TABLE = re.compile(r"\b(?:insert|merge)\s+into\s+(?:\w+\.)?(\w+)(?![\w.%'])")
ASSIGNMENT = re.compile(r"(?:^|;|\b(?:begin|then|else|loop))\s*new\.(\w+)\s*:?=([^;]*)")
SELECT_INTO = re.compile(r"\binto\s+(?:strict\s+)?((?:new\.\w+[\s,]*)+)")
UPDATE = re.compile(
    r"\bupdate\s+(?:only\s+)?(?:\w+\.)?(\w+)(?:\s+as)?(?:\s+\w+)?\s+set\b([^;]*?)(?:\bwhere\b[^;)]*)?(?:;|$)"
)
DECLARATIONS = re.compile(r"\bdeclare\b(.*?)\bbegin\b", re.DOTALL)
WHOLE_ROW = re.compile(r"\b(?:new|old)\b(?!\.\w)")
# A total that subtracts an old value does not keep it.
OLD_VALUE = re.compile(r"(?<!-)(?<!- )\bold\b(?:\.(\w+))?")
RETURNED = re.compile(r"\breturn\s+(?!coalesce\(new, ?old\))(\w+)")
DELETE_BRANCH = re.compile(r"\btg_op\s*=\s*'delete'(?:(?!\breturn\b).)*\breturn\s+old\b", re.DOTALL)


@dataclass(frozen=True)
class Copy:
    """A column that a trigger sets to `expression`. `table` is "" for the row that fired the trigger."""

    table: str
    column: str
    expression: str

    @property
    def is_running_total(self) -> bool:
        return re.search(rf"\b{self.column}\s*[-+](?!>)", self.expression) is not None

    def overrides(self, script: str) -> bool:
        """Return whether the column keeps its old value although the script sets it."""
        is_kept = self.expression.strip() == f"old.{self.column}"
        return is_kept and re.search(rf'(?:\bset|,)\s*"?{self.column}"?\s*=', script) is not None


def normalize(code: str) -> str:
    """Return code in lower case, without comments and without the quotes around names."""
    return COMMENT_OR_STRING.sub(lambda found: found[1] or " ", code).lower().replace('"', "")


def words(code: str) -> set[str]:
    return set(re.findall(r"\w+", code))


def mentions(code: str, name: str) -> bool:
    return re.search(rf"(?<!\w){re.escape(name)}(?!\w)", code) is not None


def stored_part(code: str) -> str:
    return NOT_STORED.sub(" ", code)


def may_cancel(code: str, events: list[str]) -> bool:
    """Return whether a BEFORE trigger's function may return another row than these events need."""
    code, has_delete_branch = DELETE_BRANCH.subn("", code)
    needed = {"update": "new", "delete": "new" if has_delete_branch else "old"}
    return any(row != needed[event] for row in RETURNED.findall(code) for event in events)


def columns_read(code: str, columns: set[str]) -> set[str]:
    """Return those of `columns` that the code names, or all if it uses a whole row, as in to_jsonb(NEW)."""
    if WHOLE_ROW.search(code):
        return columns
    return {name for name in columns if mentions(code, name)}


def uses_old_value(expression: str, columns: set[str]) -> bool:
    """Return whether the expression has the value that one of `columns` had before the change."""
    return any(not name or name in columns for name in OLD_VALUE.findall(expression))


def find_copies(code: str, indirect: set[str]) -> list[Copy]:
    """Return the columns that the code sets, in its own row or with UPDATE.

    `indirect` are the names of the functions that it calls, and of their parameters. Like a variable, each
    may stand for anything that the code reads, so the whole code then counts as the expression.
    """
    variables = set(indirect)
    for declarations in DECLARATIONS.findall(code):
        variables.update(re.findall(r"(?:^|;)\s*(\w+)", declarations))
    code = stored_part(code)
    found = [("", column, expression) for column, expression in ASSIGNMENT.findall(code)]
    for statement in code.split(";"):
        for targets in SELECT_INTO.findall(statement):
            found += [("", column, statement) for column in re.findall(r"new\.(\w+)", targets)]
    for table, assignments in UPDATE.findall(code):
        found += [(table, column, assignments) for column in re.findall(r"(?:^|,)\s*(\w+)\s*=", assignments)]
    copies = []
    for table, column, expression in found:
        is_indirect = not variables.isdisjoint(words(expression))
        copies.append(Copy(table, column, code if is_indirect else expression))
    return copies
