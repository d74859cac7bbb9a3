"""A bounded queue of events for one stream, which merges events when nothing is lost by it."""

from __future__ import annotations

import threading
import time
from collections import deque
from typing import NamedTuple

MAX_QUEUED_EVENTS = 100  # A page that is further behind than this is quicker to reload completely.


class JobEvent(NamedTuple):
    """One job event: progress, completed or failed."""

    queue: str
    event: str
    id: str
    unfinished: bool = False


class StreamMessage(NamedTuple):
    """A job event to send to a browser, with the token for the stream's position after that event.

    `event` is None for a refresh, which means that events may have been missed.
    """

    token: str
    event: JobEvent | None


class Mailbox:
    """The pending events of one stream. The hub adds them and the stream's thread takes them."""

    def __init__(self, user_id: int, capacity: int = MAX_QUEUED_EVENTS, member_id: int | None = None) -> None:
        self.user_id = user_id
        self.member_id = member_id  # The person who watches, if `user_id` is a team's account.
        self.since = time.monotonic()
        self._capacity = capacity
        self._changed = threading.Condition()
        self._messages: deque[StreamMessage] = deque()
        self._progress: set[JobEvent] = set()  # The progress events that are currently queued.
        self._token = ""
        self._ended = False

    def put(self, event: JobEvent, token: str) -> None:
        """Queue a job event for the stream, or replace the queue with a page refresh event if it is full."""
        with self._changed:
            if self._ended:  # The client may have lost its access.
                return
            self._token = token
            if event in self._progress:
                return  # The event that is already queued triggers the same page update.
            if len(self._messages) >= self._capacity:
                self._put_refresh()
            else:
                self._messages.append(StreamMessage(token, event))
                self._track_progress(event)
            self._changed.notify()

    def put_refresh(self, token: str) -> None:
        """Replace all queued events with a single event that tells the page to refresh."""
        with self._changed:
            self._token = token
            self._put_refresh()
            self._changed.notify()

    def end(self) -> None:
        """End the stream after the queued events have been delivered."""
        with self._changed:
            self._ended = True
            self._changed.notify()

    def abort(self) -> None:
        """End the stream and drop its queued events, because the client is gone."""
        with self._changed:
            self._messages.clear()
            self._ended = True
            self._changed.notify()

    def take(self, seconds: float) -> list[StreamMessage] | None:
        """Wait for events and return all that are queued.

        Returns an empty list on timeout and None once the stream has ended. The last entry carries the newest
        token, which also covers any events that were merged into others.
        """
        with self._changed:
            self._changed.wait_for(lambda: self._messages or self._ended, seconds)
            if not self._messages:
                return None if self._ended else []
            found = list(self._messages)
            self._messages.clear()
            self._progress.clear()
            return [*found[:-1], found[-1]._replace(token=self._token)]

    def _put_refresh(self) -> None:
        self._messages.clear()
        self._progress.clear()
        self._messages.append(StreamMessage(self._token, None))

    def _track_progress(self, event: JobEvent) -> None:
        if event.event == "progress":
            self._progress.add(event)
        else:  # Progress after a job's final event must not be merged with progress before it.
            self._progress.discard(event._replace(event="progress"))
