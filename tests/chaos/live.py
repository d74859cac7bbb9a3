"""Simulated live pages of two users, which record the events received and the statuses shown."""

from __future__ import annotations

import http.client
import json
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from uuid import UUID

import psycopg
from django.contrib.auth.models import User

from tests.chaos.flows.browsing import Browser

SILENCE = 40.0  # The read timeout in seconds. The server sends a keep-alive comment sooner.
AGAIN = 0.3
JOBS = """
SELECT id, queue, CASE WHEN status = 'completed' AND id IN (
    SELECT id FROM (
        SELECT id, risks, failed_statements FROM restore_jobs WHERE mode <> 'drill'
        UNION ALL SELECT id, risks, failed_statements FROM migration_jobs
    ) AS writing WHERE failed_statements > 0 OR risks @> '[{"effect": "unfinished"}]'
) THEN 'unfinished' ELSE status END FROM job_queue WHERE user_id = %s
"""
OWNED = """
SELECT id FROM job_queue WHERE user_id = %(user)s UNION SELECT id FROM backup_jobs WHERE user_id = %(user)s
UNION SELECT id FROM restore_jobs WHERE user_id = %(user)s
UNION SELECT id FROM migration_jobs WHERE user_id = %(user)s
"""
RECORDED_WRITES = "SELECT id FROM restore_jobs UNION ALL SELECT id FROM migration_jobs"
SHOWN = {"active": "running"}
FINAL = {"completed", "unfinished", "failed", "cancelled", "gone"}


class Page:
    """One user's live page. `shown` maps each job to the status fetched after its last event."""

    def __init__(self, browser: Browser, user: User, url: str) -> None:
        self.user = user
        self.heard: set[UUID] = set()
        self.shown: dict[UUID, str] = {}
        self.streams = self.refreshes = 0
        self._browser, self._url = browser, url
        self._seen = ""
        self._stale: dict[UUID, str] = {}  # The queue of each job whose status must be fetched.
        self._all_stale = False
        self._lock = threading.Lock()
        self._done = threading.Event()
        self._stream: http.client.HTTPConnection | None = None
        self._threads = [
            threading.Thread(target=turns, daemon=True) for turns in (self._listening, self._asking)
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._done.set()
        with suppress(AttributeError, OSError):
            self._stream.sock.close()  # type: ignore[union-attr]
        for thread in self._threads:
            thread.join(10)

    def differences(self, session: psycopg.Connection[Any]) -> list[str]:
        """Return the jobs whose shown status is wrong. `session` is in the metadata database."""
        found = []
        recorded = {job for (job,) in session.execute(RECORDED_WRITES).fetchall()}
        for job, queue, status in session.execute(JOBS, [self.user.pk]).fetchall():
            shown = self.shown.get(job, "not there")
            if shown == "unfinished" and queue != "backup" and job not in recorded:
                shown = "completed"  # A user has deleted the job's record since. The queue knows no more.
            if shown not in (SHOWN.get(status, status), "gone"):
                found.append(f"{self.user} is shown that job {job} is {shown}; it is {status}")
        return found

    def strangers(self, session: psycopg.Connection[Any], gone: set[UUID]) -> list[str]:
        """Return a message for each job of another user that this page received an event for.

        `gone` has the ids of deleted jobs, which are ignored because their owner can no longer be looked up.
        """
        owned = {job for (job,) in session.execute(OWNED, {"user": self.user.pk}).fetchall()}
        return [f"{self.user} was told of job {job}, another's" for job in self.heard - owned - gone]

    # The event stream ----------------------------------------------------------------------------

    def _listening(self) -> None:
        while not self._done.is_set():
            with suppress(OSError, http.client.HTTPException, ValueError, AttributeError):
                for event in self._events():
                    self._take(event)
            self._done.wait(AGAIN)

    def _events(self) -> Iterator[dict[str, str]]:
        self._stream = http.client.HTTPConnection("127.0.0.1", self._browser.port, timeout=SILENCE)
        try:
            path = f"/api/events?seen={self._seen}"
            self._stream.request("GET", path, headers=self._browser.headers(self.user))
            response = self._stream.getresponse()
            if response.status != 200:
                return
            self.streams += 1
            event: dict[str, str] = {}
            while not self._done.is_set() and (line := response.readline()):
                name, _, value = line.decode().rstrip("\n").partition(": ")
                if name:
                    event[name] = value
                elif event:
                    yield event
                    event = {}
        finally:
            self._stream.close()

    def _take(self, event: dict[str, str]) -> None:
        with self._lock:
            self._seen = event.get("id", self._seen)
            if event.get("event") == "refresh":
                self.refreshes += 1
                self._all_stale = True
            elif "data" in event:
                said = json.loads(event["data"])
                self.heard.add(UUID(said["id"]))
                self._stale[UUID(said["id"])] = said["queue"]

    # Fetching statuses after an event ------------------------------------------------------------

    def _asking(self) -> None:
        while not self._done.wait(AGAIN):
            with suppress(OSError, http.client.HTTPException, psycopg.Error):
                if self._all_stale:
                    self._look_at_all()
                self._ask()

    def _look_at_all(self) -> None:
        """Mark all jobs for fetching, as reloading a list would, except those shown as finished."""
        self._all_stale = False
        try:
            self._got("/live/now/", 200)
            with psycopg.connect(self._url, autocommit=True, connect_timeout=5) as session:
                found = session.execute(JOBS, [self.user.pk]).fetchall()
        except BaseException:
            self._all_stale = True
            raise
        with self._lock:
            self._stale |= {job: queue for job, queue, _ in found if self.shown.get(job) not in FINAL}

    def _ask(self) -> None:
        with self._lock:
            asked, self._stale = self._stale, {}
        while asked:
            job, queue = asked.popitem()
            try:
                status, body = self._got(f"/api/jobs/{queue}/{job}", 200, 404)
            except BaseException:
                with self._lock:
                    self._stale = {**asked, job: queue} | self._stale
                raise
            self.shown[job] = json.loads(body)["status"] if status == 200 else "gone"

    def _got(self, path: str, *wanted: int) -> tuple[int, bytes]:
        """Fetch `path`. Raise `OSError` if the status is not in `wanted`, so that it is retried."""
        status, body = self._browser.ask(self.user, "GET", path)
        if status not in wanted:
            raise OSError(status)
        return status, body


class Live:
    def __init__(self, browser: Browser, users: list[User], url: str) -> None:
        self.pages = [Page(browser, user, url) for user in users]

    def start(self) -> None:
        for page in self.pages:
            page.start()

    def stop(self) -> None:
        for page in self.pages:
            page.stop()
