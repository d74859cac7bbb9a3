"""The timestamped log of a chaos run, shown when an invariant is violated."""

from __future__ import annotations

import threading
import time
from collections import Counter
from dataclasses import dataclass

KINDS = ("fault", "act", "service", "watch", "check")


@dataclass(frozen=True)
class Line:
    at: float
    kind: str
    name: str
    text: str

    @property
    def end(self) -> str:
        """Return the outcome in a word or two."""
        return "bit" if self.text.startswith("bit ") else self.text.partition(":")[0]

    def __str__(self) -> str:
        return f"{self.at:8.2f}  {self.kind:<8} {self.name}: {self.text}"


class Chronicle:
    """A thread-safe event log. `began` is the value of time.monotonic() at the start of the run."""

    def __init__(self, seed: int, seconds: float) -> None:
        self.seed, self.seconds = seed, seconds
        self.began = time.monotonic()
        self._lock = threading.Lock()
        self._lines: list[Line] = []

    def begin(self) -> None:
        """Reset the start time to now."""
        self.began = time.monotonic()

    @property
    def now(self) -> float:
        """Return the seconds since the start."""
        return time.monotonic() - self.began

    def note(self, kind: str, name: str, text: str = "done") -> None:
        """Record an event.

        `kind` is one of `KINDS`, and `name` is the fault or action, by which events are counted. The part of
        `text` before a colon is the outcome, which is also counted: "done", "refused", "unknown", "in vain"
        or "not now". For a fault that took effect, `text` names what it affected: "bit worker-1: ...".
        """
        with self._lock:
            self._lines.append(Line(self.now, kind, name, text))

    def lines(self, kind: str | None = None) -> list[Line]:
        with self._lock:
            return [line for line in self._lines if kind in (None, line.kind)]

    def counts(self, kind: str) -> Counter[str]:
        return Counter(line.name for line in self.lines(kind))

    def command(self) -> str:
        """Return the command that repeats this run's plan."""
        return f"make chaos SECONDS={self.seconds:g} SEED={self.seed}"

    def story(self) -> str:
        """Return the whole log, followed by the command that repeats the plan."""
        return "\n".join([*map(str, self.lines()), f"The same plan again: {self.command()}"])

    def table(self) -> str:
        """Return a table with the count and outcomes of every fault and action."""
        rows = ["", f"seed {self.seed}, {self.seconds:g} s", f"{'':<8} {'what':<32} {'times':>5}  ended"]
        for kind in ("fault", "act"):
            for name, times in sorted(self.counts(kind).items()):
                ends = Counter(line.end for line in self.lines(kind) if line.name == name)
                how = ", ".join(f"{word} {count}" for word, count in ends.most_common())
                rows.append(f"{kind:<8} {name:<32} {times:>5}  {how}")
        return "\n".join(rows)
