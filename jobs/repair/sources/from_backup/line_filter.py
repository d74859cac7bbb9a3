"""Drop on the worker the lines of a dump that cannot meet a condition such as id=42.

This only saves sending them: the server still tests the lines that pass. It is limited to the types in which
equal values always have the same text.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from jobs.repair.selections.compared_table import ComparedTable

INTEGERS = frozenset({"smallint", "integer", "bigint"})
ONE_SPELLING = INTEGERS | {"uuid"}
NULL = rb"\N"


def columns_of_types(table: ComparedTable, types: frozenset[str]) -> list[str]:
    """Return the columns that have one of these types both in the dump and in the comparison."""
    dumped = {column.name for column in table.old if column.type in types}
    return [name for name, column in table.types.items() if name in dumped and column.type in types]


@dataclass
class LineFilter:
    """Passes the lines with one of a column's `values`, or with a column's `highest` integer up to a limit.

    Without any `values`, it passes all lines.
    """

    values: dict[str, set[bytes]] = field(default_factory=dict, repr=False)
    highest: dict[str, int] = field(default_factory=dict)
    _rest: list[bytes] = field(default_factory=list, repr=False)  # the pieces of an incomplete line

    def passing_lines(self, columns: Sequence[str], piece: bytes) -> bytes:
        """Return the passing lines that end in the next piece of COPY's text, which has these columns."""
        needed = {*self.values, *self.highest}
        if not (self.values and needed.issubset(columns)):
            return piece
        self._rest.append(piece)
        if b"\n" not in piece:
            return b""
        lines = b"".join(self._rest).split(b"\n")
        self._rest = [lines.pop()]
        passed: set[int] = set()
        for name in needed:
            place = columns.index(name)
            texts = [line.split(b"\t", place + 1)[place] for line in lines]
            wanted = self.values.get(name, set()).intersection(texts)
            if wanted:
                passed.update(at for at, text in enumerate(texts) if text in wanted)
            if name in self.highest:
                numbers = [text for text in texts if text != NULL and int(text) <= self.highest[name]]
                if numbers:
                    passed.add(texts.index(max(numbers, key=int)))
        return b"".join(lines[at] + b"\n" for at in sorted(passed))
