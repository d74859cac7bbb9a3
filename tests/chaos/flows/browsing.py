"""User actions that send HTTP requests to the real web server."""

from __future__ import annotations

import hashlib
import http.client
from random import Random

from django.contrib.auth.models import User

from jobs.catalog.storages import store_for
from jobs.models import BackupCopy, BackupJob, QueuedJob
from tests.chaos.flows.scene import Act, Scene, a_backup, any_of

PAGES = (
    "/admin/", "/live/now/", "/admin/jobs/backupjob/", "/admin/jobs/restorejob/", "/admin/jobs/queuedjob/",
    "/admin/jobs/migrationjob/", "/admin/jobs/storage/", "/admin/schedules/schedule/", "/api/status",
    "/api/health", "/api/ready", "/admin/jobs/database/", "/admin/jobs/activityevent/",
)  # fmt: skip
FINE = {200, 201, 204, 302}
SECONDS = 30.0


class Browser:
    """An HTTP client that stays logged in as several users. `headers` is keyed by user id."""

    def __init__(self, port: int, headers: dict[int, dict[str, str]]) -> None:
        self.port, self._headers = port, headers

    def headers(self, user: User) -> dict[str, str]:
        return self._headers[user.pk]

    def ask(
        self, user: User, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> tuple[int, bytes]:
        """Send a request as `user` and return the status and body.

        Raise `OSError` or `http.client.HTTPException` if the request fails.
        """
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=SECONDS)
        try:
            named = {name.replace("_", "-"): value for name, value in headers.items()}
            connection.request(method, path, body, self._headers[user.pk] | named)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()


def acts(scene: Scene, browser: Browser) -> dict[str, tuple[float, Act]]:
    def told(what: str, status: int, body: bytes) -> str:
        if status in FINE:
            return f"done: {what}: {status}"
        if status >= 500 and status != 503:
            scene.broken.append(f"{what}: {status}: {body[:500]!r}")
        return f"{'unknown' if status >= 500 else 'refused'}: {what}: {status}"

    def look(dice: Random) -> str:
        user, page = dice.choice([scene.stage.user, scene.stage.other]), dice.choice(PAGES)
        return told(page, *browser.ask(user, "GET", page))

    def look_at_one(dice: Random) -> str:
        row = any_of(dice, BackupJob.objects.all())
        page = f"/admin/jobs/backupjob/{row.pk}/change/"
        return told(page, *browser.ask(row.user, "GET", page))

    def back_up(dice: Random) -> str:
        database = scene.database(dice)
        page = f"/admin/jobs/database/{database.pk}/backup/"
        form = b"step=go&format=custom&compress=none"
        kind = "application/x-www-form-urlencoded"
        return told(page, *browser.ask(database.user, "POST", page, form, Content_Type=kind))

    def cancel(dice: Random) -> str:
        job = any_of(dice, QueuedJob.objects.filter(status__in=["pending", "active"]))
        page = f"/admin/jobs/queuedjob/{job.pk}/cancel/"
        return told(page, *browser.ask(job.user, "POST", page, b""))

    def download(dice: Random) -> str:
        backup = a_backup(dice)
        page = f"/api/backups/{backup.pk}/download"
        status, body = browser.ask(backup.user, "GET", page)
        if status == 200 and hashlib.sha256(body).hexdigest() != backup.sha256:
            scene.broken.append(f"{page}: {len(body)} bytes that are not those of the backup")
        return told(page, status, body)

    def upload(dice: Random) -> str:
        backup = a_backup(dice, user=scene.stage.user)
        copy = any_of(dice, BackupCopy.objects.filter(backup=backup, state="good"))
        content = b"".join(store_for(copy.storage, retry_seconds=2).read(copy.storage_key))
        page = f"/api/uploads?name=web-{copy.storage_key.rpartition('/')[2]}"
        return told(page, *browser.ask(backup.user, "POST", page, content))

    def anothers(dice: Random) -> str:
        """Check that one user cannot see another user's backup."""
        backup = a_backup(dice, user=scene.stage.user)
        page = dice.choice([f"/api/backups/{backup.pk}/download", f"/api/jobs/backup/{backup.pk}"])
        status, body = browser.ask(scene.stage.other, "GET", page)
        if status < 400:
            scene.broken.append(f"{page} is shown to somebody else: {status}: {body[:200]!r}")
        return f"done: {page} is refused: {status}"

    return {
        "look at a page": (5, look), "look at a backup": (2, look_at_one), "back up by web": (3, back_up),
        "cancel by web": (1, cancel), "download": (2, download), "upload by web": (2, upload),
        "look at another's": (1, anothers),
    }  # fmt: skip
