"""Errors in a schedule's cron expression or time zone."""

from __future__ import annotations


class CronError(ValueError):
    """An invalid cron expression or time zone. The message gives the field, the error and a fix."""
