"""Fan-out of job events from one LISTEN connection to this process's open event streams.

Each event carries its owner's id, so routing needs no query and wakes only the owner's streams.
"""

from __future__ import annotations

import json
import logging
import os
import secrets
import socket
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakMethod, WeakSet

from django.conf import settings

from dashboard.events.disconnects import DisconnectWatcher
from dashboard.events.mailbox import JobEvent, Mailbox
from dashboard.server import memory
from jobs.queue.notify import EVENTS, Listener

# The payload is the id of a changed account, whose streams must reconnect.
ACCOUNTS_CHANNEL = "pgbr_accounts"

TRIM_AFTER_STREAMS = 50  # Release memory after this many streams have ended.
TRIM_DELAY_SECONDS = 3.0  # Wait until no stream has ended for this long before releasing memory.
IDLE_SECONDS = 10.0  # An idle hub checks this often whether to release memory.

# Any database session can NOTIFY any payload, including deeply nested JSON and huge numbers.
PAYLOAD_ERRORS = (ValueError, KeyError, TypeError, OverflowError, RecursionError)

log = logging.getLogger(__name__)


class HubFull(Exception):
    """No event stream can be opened: SSE_MAX_CLIENTS are already open, or the process is stopping."""


class Hub:
    """A thread that delivers job events to one mailbox per open stream.

    A token marks a position in an account's events: "<epoch>-<number of events so far>". The epoch changes
    whenever the listener reconnects, because events may have been missed in between.
    """

    def __init__(self) -> None:
        self._sockets = DisconnectWatcher()
        self._listener = Listener(EVENTS, ACCOUNTS_CHANNEL, wake=self._sockets.wake)
        self._lock = threading.Lock()
        self._epoch = secrets.token_hex(4)
        self._counts: Counter[int] = Counter()  # Keyed by account id.
        # Keyed by account id. References are weak because a response that middleware replaces is never
        # closed.
        self._boxes: dict[int, WeakSet[Mailbox]] = {}
        self._watchers: dict[Mailbox, str] = {}  # The id of the job that each API request waits for.
        self._peak_streams = 0  # Peak number of streams since memory was last released.
        self._last_end = 0.0
        self._closing = False
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name="hub", daemon=True)
        self._thread.start()

    @property
    def alive(self) -> bool:
        return self._thread.is_alive()

    @property
    def streams(self) -> int:
        with self._lock:
            return self._count_streams()

    def token(self, user_id: int) -> str:
        """Return the token that marks the current position in the account's sequence of job events.

        A caller that reads the database after this call does not need any earlier events.
        """
        with self._lock:
            return self._token(user_id)

    def subscribe(
        self, user_id: int, seen: str, sock: socket.socket | None = None, member_id: int | None = None
    ) -> Mailbox:
        """Register a new event stream for the user, and return the mailbox that receives its events.

        `seen` is the last token the browser received. If it is not current, the stream starts with a refresh
        event. The mailbox is closed when the peer of `sock` disconnects. A team's stream also ends when the
        account `member_id` changes. Raises `HubFull`.
        """
        box = Mailbox(user_id, member_id=member_id)
        with self._lock:
            if self._closing or not settings.SSE_MAX_CLIENTS:
                raise HubFull
            if self._count_streams() >= settings.SSE_MAX_CLIENTS:
                self._evict_for(user_id)
            token = self._token(user_id)
            if seen != token:
                box.put_refresh(token)
            self._boxes.setdefault(user_id, WeakSet()).add(box)
            self._peak_streams = max(self._peak_streams, self._count_streams())
        if sock is not None:
            self._sockets.watch(sock, WeakMethod(box.abort))
        return box

    def unsubscribe(self, box: Mailbox, sock: socket.socket | None = None) -> None:
        """Stop delivering events to an ended stream and watching its socket, which must still be open."""
        with self._lock:
            self._last_end = time.monotonic()
            self._remove_mailbox(box)
        if sock is not None:
            self._sockets.unwatch(sock)

    @contextmanager
    def watch_job(self, job_id: str, box: Mailbox, sock: socket.socket | None = None) -> Iterator[None]:
        """Deliver a job's final event to `box`, whoever owns the job. This does not count as a stream.

        The mailbox ends when the peer of `sock` disconnects or the process stops.
        """
        with self._lock:
            self._watchers[box] = job_id
            if self._closing:
                box.end()
        if sock is not None:
            self._sockets.watch(sock, WeakMethod(box.abort))
        try:
            yield
        finally:
            with self._lock:
                del self._watchers[box]
            if sock is not None:
                self._sockets.unwatch(sock)

    def end_streams(self) -> None:
        """End all streams and reject new ones, because the process is stopping."""
        with self._lock:
            self._closing = True
            for box in (*self._all_mailboxes(), *self._watchers):
                box.end()

    def stop(self) -> None:
        self.end_streams()
        self._stopping = True
        self._sockets.wake()
        self._thread.join()

    # Methods that run in the hub's thread

    def _run(self) -> None:
        try:
            while not self._stopping:
                self._listen()
                self._trim_memory()
                self._sockets.wait(IDLE_SECONDS)
        except Exception:
            log.exception("live updates were interrupted; browsers will reconnect")
        finally:
            self.end_streams()
            self._listener.close()
            self._sockets.close()

    def _listen(self) -> None:
        arrived, missed = self._listener.poll()
        if missed:
            self._start_new_epoch()
        for channel, payload in arrived:
            try:
                if channel == ACCOUNTS_CHANNEL:
                    self._end_streams_of(int(payload))
                else:
                    self._publish(*_parse_event(payload))
            except PAYLOAD_ERRORS:
                log.warning("%s: ignoring an invalid message: %.200r", channel, payload)

    def _trim_memory(self) -> None:
        with self._lock:
            ended = self._peak_streams - self._count_streams()
            if ended < TRIM_AFTER_STREAMS or time.monotonic() - self._last_end < TRIM_DELAY_SECONDS:
                return
            self._peak_streams = self._count_streams()
        memory.release_memory()

    def _start_new_epoch(self) -> None:
        with self._lock:
            self._epoch = secrets.token_hex(4)
            for box in (*self._all_mailboxes(), *self._watchers):
                box.put_refresh(self._token(box.user_id))
                if box.member_id is not None:  # The notification of the member's removal may be lost.
                    box.end()

    def _publish(self, user_id: int, event: JobEvent) -> None:
        with self._lock:
            self._counts[user_id] += 1
            token = self._token(user_id)
            for box in self._boxes.get(user_id, ()):
                box.put(event, token)
            if event.event != "progress":
                for box, job_id in self._watchers.items():
                    if job_id == event.id:
                        box.put(event, token)

    def _end_streams_of(self, user_id: int) -> None:
        with self._lock:
            for box in self._all_mailboxes():
                if user_id in (box.user_id, box.member_id):
                    box.end()

    # Methods that require the lock to be held

    def _evict_for(self, user_id: int) -> None:
        """End the oldest stream of the account with the most streams, to make room for `user_id`.

        This stops one account from using every stream. Raises `HubFull` unless that account has at least two
        more streams than this one, since they would otherwise only swap places.
        """
        largest = max(self._boxes.values(), key=len, default=WeakSet[Mailbox]())
        if len(largest) < len(self._boxes.get(user_id, ())) + 2:
            raise HubFull
        oldest = min(largest, key=lambda box: box.since)
        self._remove_mailbox(oldest)
        oldest.end()

    def _remove_mailbox(self, box: Mailbox) -> None:
        """Remove an event stream's mailbox from the hub, if it is still registered.

        An evicted stream calls this again when it ends.
        """
        boxes = self._boxes.get(box.user_id)
        if boxes is not None:
            boxes.discard(box)
            if not boxes:
                del self._boxes[box.user_id]

    def _token(self, user_id: int) -> str:
        return f"{self._epoch}-{self._counts[user_id]}"

    def _count_streams(self) -> int:
        return sum(map(len, self._boxes.values()))

    def _all_mailboxes(self) -> list[Mailbox]:
        return [box for boxes in self._boxes.values() for box in boxes]


def _parse_event(payload: str) -> tuple[int, JobEvent]:
    data = json.loads(payload)
    user_id = int(data["user"])
    is_unfinished = bool(data.get("unfinished"))
    return user_id, JobEvent(str(data["queue"]), str(data["event"]), str(data["id"]), is_unfinished)


# The process-wide hub

_guard = threading.Lock()
_serving = False
_hub: Hub | None = None


def start_hub() -> None:
    """Start the thread that delivers job events to browsers (the hub) in a web server process.

    Commands and tests never have one.
    """
    global _serving
    _serving = True
    get_hub()


def get_hub() -> Hub | None:
    """Return this process's event hub, restarting it if its thread died, or None if there is none."""
    global _hub
    with _guard:
        if _serving and (_hub is None or not _hub.alive):
            _hub = Hub()
        return _hub


def end_streams() -> None:
    """End all event streams because the process is stopping.

    Call this from Gunicorn's main thread. It takes locks, so it is not safe in a signal handler.
    """
    global _serving
    _serving = False
    if _hub is not None:
        _hub.end_streams()


def _reset_after_fork() -> None:
    """Discard the event hub in a forked child process.

    The child lacks the hub's thread and must not use its database connection.
    """
    global _guard, _serving, _hub
    _guard, _serving, _hub = threading.Lock(), False, None


os.register_at_fork(after_in_child=_reset_after_fork)
