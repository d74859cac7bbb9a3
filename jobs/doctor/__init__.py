"""Checks of everything pgbr needs in order to run, each with advice on fixing a failure."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator

from django.conf import settings
from django.db import connection
from django.db.utils import Error
from django.utils.module_loading import import_string

from jobs.doctor import instance, keys, machine, minors, reach, stored, workers
from jobs.doctor.finding import Finding, Level, broken, well
from pgbr import __version__

__all__ = ["Finding", "Level", "examine"]

log = logging.getLogger(__name__)

Check = Callable[[], Iterable[Finding]]


def examine() -> Iterator[Finding]:
    """Run all checks and yield each finding as soon as it is available.

    If the metadata database fails its check, the checks that depend on it are skipped.
    """
    yield well("version", f"pgbr {__version__}")
    tools = machine.toolsets()
    yield from _asked("machine", lambda: machine.examine(tools))
    yield from _asked("configuration", instance.configuration)
    own = list(_asked("database", instance.database))
    yield from own
    if any(finding.level is Level.FAILED for finding in own):
        return
    yield from _asked(minors.SUBJECT, lambda: minors.examine(tools))
    yield from _asked("keys", keys.examine)
    yield from _asked("workers", workers.examine)
    yield from _asked("deletions", stored.examine)
    yield from _asked("storages", reach.storages)
    yield from _asked("databases", lambda: reach.servers(tools))
    for path in settings.DOCTOR_CHECKS:
        yield from _asked(path, import_string(path))


def _asked(subject: str, check: Check) -> Iterator[Finding]:
    """Run one check. Report an exception as a failed finding, so that the other checks still run."""
    try:
        yield from check()
    except Error as error:
        connection.close()
        remedy = "Look at the server of pgbr's own database, and run this again."
        yield broken(subject, f"pgbr's own database gave an error: {' '.join(str(error).split())}", remedy)
    except OSError as error:
        remedy = "Mend that (room, rights, open files), and run this again."
        yield broken(subject, f"This machine gave an error: {error}", remedy)
    except Exception as error:
        log.exception("the check of %s broke down", subject)
        remedy = "Run this again; if it stays, that is a defect of pgbr: please report it."
        yield broken(subject, f"The check broke down: {type(error).__name__}: {error}", remedy)
