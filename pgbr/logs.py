"""Log formatting with one line per event.

A line has the time, level, logger and message, followed by job=, queue=, attempt= and worker= if known. Line
breaks and other control characters are escaped and traceback lines are indented, so untrusted input cannot
forge a log line.
"""

from __future__ import annotations

import logging
from typing import Any

FIELDS = ("job", "queue", "attempt", "worker")


class KeyValueFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        record.message = record.getMessage()
        record.asctime = self.formatTime(record, self.datefmt)
        line = escape_controls(self.formatMessage(record))
        known = [(name, getattr(record, name, None)) for name in FIELDS]
        line += "".join(
            f" {name}={escape_controls(str(value))}" for name, value in known if value is not None
        )
        if record.exc_info and record.exc_info[0] is not None:
            traceback = self.formatException(record.exc_info)
            line += "".join(f"\n    {escape_controls(part)}" for part in traceback.split("\n"))
        return line


def escape_controls(text: str) -> str:
    """Replace line breaks and other unprintable characters with backslash escapes."""
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)


LOGGING: dict[str, Any] = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {
        "lines": {
            "()": "pgbr.logs.KeyValueFormatter",
            "format": "%(asctime)s %(levelname)s %(name)s %(message)s",
            "datefmt": "%Y-%m-%dT%H:%M:%S%z",
        }
    },
    "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": "lines"}},
    "root": {"handlers": ["stderr"], "level": "WARNING"},
    "loggers": {name: {"level": "INFO"} for name in ("pgbr", "jobs", "schedules", "dashboard")},
}
