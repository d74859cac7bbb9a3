"""Limits on slow operations that run while a user waits for a page.

These operations contact a user's server or read a large file, and each occupies one of the few web server
threads. Their number is therefore limited, in total and per user, and none may run for longer than
`LONGEST_SECONDS`.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
from django.contrib.auth.models import User

from jobs import scratch
from jobs.pgtools.archive import patience
from jobs.pgtools.errors import PgToolsError
from jobs.processors.base import JobFailed
from jobs.processors.control import Control, Stop, Stopped
from jobs.services import ServiceError
from jobs.storage.base import StoreError

LONGEST_SECONDS = 60.0
LOGIN_SECONDS = 15  # The share allowed for connecting, regardless of a URL's connect_timeout.
MOST_AT_ONCE = 6  # gunicorn.conf.py configures 16 threads.
MOST_EACH = 2


class TooMany(ServiceError):
    """The concurrency limit has been reached. The user should try again later."""


class TookTooLong(ServiceError):
    """The operation exceeded its time limit and was abandoned."""


class Turns:
    """A limit of `most` concurrent operations in this process, and `each` per user.

    `what` names the operations in error messages.
    """

    def __init__(self, what: str, most: int, each: int) -> None:
        self._what = what
        self._most = most
        self._each = each
        self._lock = threading.Lock()
        self._taken: Counter[int] = Counter()  # By user id.

    @contextmanager
    def turn(self, account: User) -> Iterator[None]:
        """Occupy a slot for the duration of the block. Raise `TooMany` if none is free."""
        with self._lock:
            own, all_ = self._taken[account.pk], self._taken.total()
            if own >= self._each or all_ >= self._most:
                who = f"{own} {self._what} of yours" if own >= self._each else f"{all_} {self._what}"
                raise TooMany(f"{who} are under way already. Try again when one has ended.")
            self._taken[account.pk] += 1
        try:
            yield
        finally:
            with self._lock:
                self._taken[account.pk] -= 1


looks = Turns("looks at servers and files", MOST_AT_ONCE, MOST_EACH)


@contextmanager
def within(seconds: float, what: str) -> Iterator[Control]:
    """Yield a `Control` that is stopped after `seconds`, which also interrupts archive reads.

    Errors caused by the timeout are raised as `TookTooLong`, whose message starts with `what`.
    """
    control = Control()
    timer = threading.Timer(seconds, control.stop, [Stop.CANCEL])
    timer.daemon = True
    timer.start()
    try:
        with patience.until(control.stopped):
            yield control
    except (Stopped, ServiceError, PgToolsError, StoreError, JobFailed, psycopg.Error) as error:
        if not control.stopped():
            raise
        raise TookTooLong(f"{what} was not done within {seconds:.0f} s. {REMEDY}") from error
    finally:
        timer.cancel()


REMEDY = (
    "A server, or something before it, does not answer; or a large file has its list at its end, and a job "
    "looks for as long as it needs."
)


@contextmanager
def awaited(account: User, what: str) -> Iterator[Control]:
    """Run a block under the concurrency limit and the time limit `LONGEST_SECONDS`.

    Raise `TooMany` or `TookTooLong`.
    """
    with looks.turn(account), within(LONGEST_SECONDS, what) as control:
        yield control


@contextmanager
def scratch_folder(name: str) -> Iterator[Path]:
    """Wrap `scratch.folder`, raising `ServiceError` if the directory cannot be created or written to."""
    try:
        with scratch.folder(name) as folder:
            yield folder
    except OSError as error:
        raise ServiceError(scratch.trouble(error)) from error
