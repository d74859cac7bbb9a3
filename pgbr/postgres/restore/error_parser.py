"""Extraction of errors from pg_restore's stderr. By default, pg_restore continues after an error."""

from __future__ import annotations

import re
from dataclasses import replace

from pgbr.postgres.client.quoted_values import RAISED, mark_tool_line, public_message
from pgbr.postgres.client.server_errors import ERROR_SEVERITY, SEVERITY, ErrorFacts
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.util.private_text import private, shorten

# Parallel workers write "pg_restore:", the space, "error: " and the text separately, so they interleave.
PREFIX = r"(?:pg_restore:| )*"
ENTRY = re.compile(PREFIX + r"from TOC entry ([0-9]{1,10}); \d+ \d+ (.*)$")
ERROR = re.compile(PREFIX + r"(?:error|fatal): +(.*)$")
IGNORED = re.compile(PREFIX + r"warning: errors ignored on restore: ([0-9]{1,10})$")
PROGRESS = re.compile(PREFIX + r"(?:connecting|creating|dropping|executing|finished|launching|processing) ")
DETAIL = re.compile(r"(?:DETAIL|HINT): +(.*)$")
# Server errors belong to the most recently reported entry. All others are pg_restore's own.
SERVER_ERROR = re.compile(rf"(?:could not execute query: +)?{SEVERITY}|COPY failed|error returned by PQ")
SERVER_MESSAGE = re.compile(rf"(?<!\S){SEVERITY}")
# A server's warning or notice. The details that follow it do not belong to the latest error.
OTHER_MESSAGE = re.compile(PREFIX + rf"(?:warning: +)?{SEVERITY}")
NOISE = re.compile(rf"could not execute query: +|{SERVER_MESSAGE.pattern}")
COMMAND = "Command was: "
# A parallel pg_restore reports this after a worker has exited, whether it failed or was killed.
WORKER_LOST = re.compile(r"a worker process died unexpectedly|could not write to the communication channel")
# See CommitTransaction in pg_backup_db.c. Unless the server rejected the commit, it may have succeeded.
UNANSWERED_COMMIT = re.compile(rf"could not commit database transaction(?!: +{ERROR_SEVERITY})")
MAX_ERRORS_SHOWN = 20
MAX_ERROR_CHARS = 500


class RestoreErrors:
    """The errors of one pg_restore run, collected in bounded memory from its stderr lines.

    Feed it every line in order. If `toc` is given, object names include their schemas. This class is not
    thread-safe.

    - `count`: the errors so far. pg_restore's own total counts some twice in a parallel restore.
    - `first`: the first `max_errors` errors, in the form 'TABLE public.orders: message (detail)'.
    - `complete`: whether pg_restore reached the end and reported ignored errors. Any other failure means that
      it aborted.
    - `rolled_back`: whether the first error proves that a --single-transaction restore did not commit.
    - `entry`, `facts`: the archive entry and the details of the first error, if the server reported it.
    """

    def __init__(self, toc: Toc | None = None, max_errors: int = MAX_ERRORS_SHOWN) -> None:
        self._toc = toc
        self._max_errors = max_errors
        self._object = ""
        self._in_first = False
        self._public_message = ""  # that of the latest error, if it names only objects
        self._pending = 0  # errors whose text has not arrived yet
        self.count = 0
        self.first: list[str] = []
        self.complete = False
        self.rolled_back = False
        self.entry: Entry | None = None
        self.facts = ErrorFacts()
        self._current: Entry | None = None

    def feed(self, line: str) -> None:
        line = line.rstrip("\r\n")
        if match := IGNORED.match(line):
            self.complete, self._in_first = True, False
            self.count = self.count or int(match[1])
        elif match := ENTRY.match(line):
            self._object, self._in_first = self._entry_name(int(match[1]), match[2]), False
            self._current = self._toc.by_id.get(int(match[1])) if self._toc else None
        elif match := ERROR.match(line):
            if _is_interleaved(match[1]):
                self._pending += 1
                self.feed(match[1])
                return
            self._begin(match[1])
        elif match := DETAIL.match(line):
            if self._in_first:
                detail = match[1].rstrip(".")
                self._add(f" ({detail if self._public_message else private(detail)})")
        elif RAISED.match(line) and self._in_first and self._public_message:
            text = self.first[-1]
            start = max(text.find(self._public_message), 0)  # A long message was cut.
            self.first[-1] = text[:start] + private(text[start:])
        elif self._pending and line.strip() and not PROGRESS.match(line):
            self._pending -= 1
            # Unless it starts like an error, it may be a further line of another worker's message.
            self._begin(line.strip(), is_private=not SERVER_ERROR.match(line.strip()))
        elif OTHER_MESSAGE.match(line):
            self._in_first = False
        if self.count == 1 and self._in_first and self.facts.message:
            self._collect_facts(line)
        self.complete &= bool(IGNORED.match(line)) or not line.strip()

    def summary(self) -> str:
        """Return a one-line summary of the errors, or "" if there were none."""
        if not self.count:
            return ""
        errors = "1 error" if self.count == 1 else f"{self.count:,} errors"
        return f"{errors}. First error: {self.first[0]}" if self.first else errors

    @property
    def is_commit_unanswered(self) -> bool:
        """Return whether the first error is that the server did not reply to the COMMIT."""
        return self.count > 0 and not self.rolled_back

    def _begin(self, text: str, *, is_private: bool = False) -> None:
        self.complete = False
        if self.count and WORKER_LOST.match(text):  # a consequence of the earlier error
            self._in_first = False
            return
        self.count += 1
        if self.count == 1:
            self.rolled_back = not UNANSWERED_COMMIT.match(text)
            if SERVER_ERROR.match(text):
                message = SERVER_MESSAGE.split(text, maxsplit=1)[-1]
                statement = "COPY" if text.startswith("COPY") else ""
                self.entry, self.facts = self._current, ErrorFacts(message=message, statement=statement)
        self._in_first = len(self.first) < self._max_errors
        if self._in_first:
            prefix = f"{self._object}: " if self._object and SERVER_ERROR.match(text) else ""
            self.first.append("")
            self._public_message = public_message(text)
            self._add(prefix + NOISE.sub("", private(text) if is_private else mark_tool_line(text)))

    def _collect_facts(self, line: str) -> None:
        if line.startswith(COMMAND):
            self.facts = replace(self.facts, statement=self.facts.statement or line.removeprefix(COMMAND))
        elif line.startswith("QUERY:"):
            self.facts = replace(self.facts, in_function=True)
        elif line.startswith("DETAIL:"):
            self.facts = replace(self.facts, detail=line.removeprefix("DETAIL:").strip())

    def _add(self, text: str) -> None:
        self.first[-1] = shorten(self.first[-1] + text, MAX_ERROR_CHARS, "…")

    def _entry_name(self, dump_id: int, words: str) -> str:
        """Return an entry's display name. `words` is pg_restore's unquoted "kind name owner"."""
        entry = self._toc.by_id.get(dump_id) if self._toc else None
        if entry is None:
            return words.rpartition(" ")[0] or words
        return f"{entry.kind} {entry.schema}.{entry.name}" if entry.schema else f"{entry.kind} {entry.name}"


def _is_interleaved(text: str) -> bool:
    """Return whether an error's text is really another worker's interleaved message."""
    return any(pattern.match(text) for pattern in (ERROR, ENTRY, IGNORED, PROGRESS))
