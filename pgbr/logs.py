"""Log formatting with one line per event, as text or as JSON.

A text line has the time, level, logger and message, followed by the known `FIELDS` as name=value. Line breaks
and other control characters are escaped and traceback lines are indented, so untrusted input cannot forge a
log line. This module does not import Django, because the installer of programs uses it.
"""

from __future__ import annotations

import json
import logging
import os
import re
import sys
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from pkgutil import resolve_name
from typing import Any

from pgbr.util.private_text import hide

FIELDS = (
    "job", "queue", "attempt", "worker", "kind", "database", "source", "target", "schedule", "schedule_id",
    "size", "duration",
)  # fmt: skip
JSON_FIELDS = ("event", "error")  # A text line has these in its message.
MARK_ERROR = "pgbr.postgres.client.quoted_values:mark_error"  # That package imports this module.
OWN_LOGGERS = ("pgbr", "jobs", "schedules", "dashboard")
# Django, Gunicorn and HTTP libraries log URLs without knowing that they can hold credentials.
_URL_SECRETS = re.compile(
    r"""(/login/[\w-]+/)[\w-]{20,}
      | (://[^\s/:@]*:)[^\s/]+(?=@)
      | ([?&](?:code|state|sig|[\w-]{0,20}(?:token|signature|credential|password))=)[^\s&"']+""",
    re.VERBOSE | re.IGNORECASE,
)
_NEEDS_QUOTES = re.compile(r'[\s"=\\]|^$')

log = logging.getLogger(__name__)


class KeyValueFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        record.message = _mask(record.getMessage(), record)
        record.asctime = self.formatTime(record, self.datefmt)
        line = self.formatMessage(record)
        line += "".join(f" {name}={_quote(str(value))}" for name, value in _fields(record).items())
        traceback = _traceback(self, record)
        return "\n    ".join(map(escape_controls, [line, *(traceback.split("\n") if traceback else ())]))


class JsonFormatter(logging.Formatter):
    """Formats a record as one JSON object in ASCII, so that no character can be taken for a line break."""

    def format(self, record: logging.LogRecord) -> str:
        entry = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname,
            "logger": record.name,
            "message": _mask(record.getMessage(), record),
            "pid": record.process,
            **_fields(record),
        }
        for name in JSON_FIELDS:
            if value := getattr(record, name, None):
                entry[name] = _mask(str(value), record)
        if traceback := _traceback(self, record):
            entry["traceback"] = traceback
        return json.dumps({name: _json_value(value) for name, value in entry.items()})


def escape_controls(text: str) -> str:
    """Replace line breaks and other unprintable characters with backslash escapes."""
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)


def _fields(record: logging.LogRecord) -> dict[str, Any]:
    return {name: value for name in FIELDS if (value := getattr(record, name, None)) is not None}


def _traceback(formatter: logging.Formatter, record: logging.LogRecord) -> str:
    if record.exc_info and record.exc_info[0] is not None:
        return _mask(formatter.formatException(record.exc_info), record)
    return ""


def _mask(text: str, record: logging.LogRecord) -> str:
    """Remove row values and the credentials in URLs from a part of a record."""
    for error in _server_errors(record):
        text = text.replace(str(error).strip(), resolve_name(MARK_ERROR)(error))
    return _URL_SECRETS.sub(lambda found: f"{found[1] or found[2] or found[3]}...", hide(text))


def _server_errors(record: logging.LogRecord) -> Iterator[Any]:
    """Yield the PostgreSQL errors among a record's arguments, its exception and their causes."""
    pending: list[Any] = [*(record.args or ()), *(record.exc_info or ())]
    seen = []
    while pending:
        error = pending.pop()
        if isinstance(error, BaseException) and error not in seen:
            seen.append(error)
            pending += [error.__cause__, error.__context__]
            if hasattr(error, "diag") and error.diag.message_primary:
                yield error


def _quote(value: str) -> str:
    """Quote a field's value if it could be read as several fields."""
    if not _NEEDS_QUOTES.search(value):
        return value
    return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _json_value(value: object) -> object:
    """Return a number as it is and anything else as text. Strict parsers reject lone surrogates."""
    return value if isinstance(value, int | float) else str(value).encode(errors="backslashreplace").decode()


def is_json() -> bool:
    """Return whether LOG_FORMAT asks for JSON. `pgbr.env.log_format` rejects invalid values at startup."""
    return os.environ.get("LOG_FORMAT", "").strip().lower() == "json"


def notice(text: str, level: int = logging.WARNING) -> None:
    """Print a message for the operator on standard error, as a JSON line if the log is JSON.

    This is for code that also runs without configured logging.
    """
    if is_json():
        text = JsonFormatter().format(logging.LogRecord("pgbr", level, "", 0, text.strip(), None, None))
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()


def build_config(level: str = "info", log_format: str = "text") -> dict[str, Any]:
    """Return the `dictConfig` for a LOG_LEVEL and a LOG_FORMAT.

    Only pgbr's own loggers go below WARNING. The libraries' debug output has keys, signed URLs and SQL.
    """
    own = logging.getLevelNamesMapping()[level.upper()]
    formatter = "json" if log_format == "json" else "lines"
    return {
        "version": 1,
        "disable_existing_loggers": False,
        "formatters": {
            "lines": {
                "()": "pgbr.logs.KeyValueFormatter",
                "format": "%(asctime)s %(levelname)s %(name)s %(message)s",
                "datefmt": "%Y-%m-%dT%H:%M:%S%z",
            },
            "json": {"()": "pgbr.logs.JsonFormatter"},
        },
        "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": formatter, "level": own}},
        "root": {"handlers": ["stderr"], "level": max(own, logging.WARNING)},
        # Naming Django's logger removes its own handler, which would repeat each line as text with DEBUG.
        "loggers": {name: {"level": own} for name in OWN_LOGGERS} | {"django": {"level": logging.INFO}},
    }


def configure(config: dict[str, Any]) -> None:
    """Set up logging (Django's LOGGING_CONFIG). A JSON log also gets what Python would print as text."""
    from logging.config import dictConfig  # It imports much that the installer of programs does not need.

    dictConfig(config)
    if is_json():
        logging.captureWarnings(True)
        sys.excepthook = lambda _kind, error, _traceback: _log_uncaught(error)
        sys.unraisablehook = lambda failure: _log_uncaught(failure.exc_value)
        threading.excepthook = lambda failure: _log_uncaught(failure.exc_value)


def _log_uncaught(error: BaseException | None) -> None:
    if not isinstance(error, SystemExit):
        log.critical("uncaught exception", exc_info=error)
