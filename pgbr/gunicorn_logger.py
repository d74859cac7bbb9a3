"""Gunicorn's logger, with pgbr's formatters on the handlers that Gunicorn creates."""

from __future__ import annotations

from typing import Any

from gunicorn import glogging
from gunicorn.instrument.statsd import Statsd

from pgbr import env
from pgbr.logs import JsonFormatter, KeyValueFormatter


class Logger(glogging.Logger):  # type: ignore[misc]
    """Writes JSON lines, or Gunicorn's usual text with control characters escaped and tokens masked."""

    def __new__(cls, cfg: Any) -> Any:
        # Gunicorn applies --statsd-host only to its default logger class.
        return super().__new__(StatsdLogger if cfg.statsd_host else cls)

    def setup(self, cfg: Any) -> None:
        super().setup(cfg)
        as_json = env.log_format() == "json"
        for handler in (*self.error_log.handlers, *self.access_log.handlers):
            if getattr(handler, "_gunicorn", False):  # The others come from the user's --log-config.
                usual = handler.formatter
                handler.setFormatter(
                    JsonFormatter() if as_json else KeyValueFormatter(usual._fmt, usual.datefmt)
                )


class StatsdLogger(Logger, Statsd):  # type: ignore[misc]
    pass
