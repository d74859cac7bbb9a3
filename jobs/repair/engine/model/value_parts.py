"""The keys or lines of a sample's value that the mistake changed."""

from __future__ import annotations

from dataclasses import dataclass

MAX_VALUE_CHARS = 500  # A sample's longer values are cut, and end in "…".
MAX_PARTS = 10  # of one value


@dataclass(frozen=True)
class ValuePart:
    """A part of the value in `column`, in the three forms of a `Sample`. A form that lacks it has None.

    `path` has the keys that lead to it in JSON. For a text, it has one label such as "line 4".
    """

    column: str
    path: list[str]
    old: str | None
    written: str | None
    current: str | None

    @property
    def name(self) -> str:
        return ".".join(self.path)

    @property
    def was_changed_again(self) -> bool:
        return self.current not in (self.written, self.old)


def shortened(text: str | None) -> str | None:
    return f"{text[:MAX_VALUE_CHARS]}…" if text and len(text) > MAX_VALUE_CHARS else text
