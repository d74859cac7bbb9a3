"""The registry of job kinds, and the column that stores them."""

from datetime import timedelta

import pytest

from dashboard.wiring.handlers import HANDLERS, KindProcessor
from jobs.access.roles import visible_to
from jobs.errors import ServiceError
from jobs.history.listing import find_job
from jobs.history.rerun import rerun_job
from jobs.kinds import KINDS, PITR_KEY
from jobs.models import QueuedJob, RestoreJob
from jobs.models.history import HISTORY
from jobs.queue import history
from jobs.queue.claim import claim
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed

every_kind = pytest.mark.parametrize("kind", KINDS.values(), ids=str)
# A job of each kind as 1.5.0 writes it: its queue, its mode, and whether it uses point-in-time recovery.
EARLIER_JOBS = {
    "backup": ("backup", "", False),
    "base_backup": ("backup", "", True),
    "restore": ("restore", "replace", False),
    "recovery": ("restore", "new", True),
    "migration": ("migration", "new", False),
    "drill": ("restore", "drill", False),
    "recovery_drill": ("restore", "drill", True),
    "repair": ("restore", "repair", False),
    "wal_repair": ("restore", "repair", True),
    "preview": ("restore", "preview", False),
    "wal_preview": ("restore", "preview", True),
    "refresh": ("restore", "refresh", False),
    "row_history": ("restore", "history", True),
}


def queue_job(kind, user):
    payload = {"database_name": "shop", "mode": kind.mode}
    return QueuedJob.objects.create(user=user, queue=kind.queue, kind=kind, payload=payload)


def start(job):
    history.start(job)
    return HISTORY[job.queue].objects.get(pk=job.pk)


def test_every_kind_has_a_handler():
    assert set(HANDLERS) == set(KINDS.values())


@every_kind
def test_a_job_keeps_its_kind_and_visibility_when_it_starts(kind, user):
    job = queue_job(kind, user)

    for each in (job, start(job)):
        assert each.kind is kind
        assert visible_to(user, type(each).objects.all()).exists() is not kind.pitr


@every_kind
def test_the_jobs_page_the_toast_and_the_jobs_own_page_use_the_same_label(kind, superuser, client):
    client.force_login(superuser)
    job = queue_job(kind, superuser)

    for _ in ("queued", "running"):
        (line,) = client.get(f"/admin/jobs/all/?type={kind.name}").context["lines"]
        toast = client.get(f"/api/jobs/{kind.queue}/{job.pk}").json()["text"]
        page = client.get(line.url, follow=True).context["title"]
        assert [text[: len(kind.title)] for text in (line.title, toast, page)] == [kind.title] * 3
        assert find_job(superuser, job.pk).as_dict()["kind"] == kind.name
        start(job)


@pytest.mark.parametrize("key", EARLIER_JOBS)
def test_rows_that_are_written_without_a_kind_get_the_right_one(key, user):
    queue, mode, is_pitr = EARLIER_JOBS[key]
    payload = {"mode": mode, PITR_KEY: "1"} if is_pitr else {"mode": mode}
    columns = {"mode": mode}
    if queue == "backup":
        columns = {"flags": {"physical": True} if is_pitr else {}}
    elif is_pitr:
        columns["recovery"] = {}

    assert QueuedJob.objects.create(user=user, queue=queue, payload=payload).kind.key == key
    assert HISTORY[queue].objects.create(user=user, **columns).kind.key == key


@pytest.mark.parametrize(
    ("queue", "payload", "key"),
    [
        ("restore", "drill", "restore"),
        ("restore", ["drill", PITR_KEY], "restore"),
        ("restore", {"mode": ["drill"]}, "restore"),
        ("restore", {"mode": "replace", PITR_KEY: None}, "recovery"),
        ("backup", {"mode": "drill"}, "backup"),
        ("migration", {"mode": "drill", PITR_KEY: "1"}, "migration"),
    ],
)
def test_a_malformed_payload_still_has_a_kind(queue, payload, key, user):
    assert QueuedJob.objects.create(user=user, queue=queue, payload=payload).kind.key == key


def test_a_kind_of_a_later_release_is_listed_for_superusers_and_never_run(superuser, user):
    job_id = QueuedJob.objects.create(
        user=user, queue="restore", kind="later", run_at=user.date_joined - timedelta(days=1)
    ).pk
    (job,) = claim("restore", 1, "tests")

    with pytest.raises(JobFailed, match="cannot run jobs of the kind 'later'"):
        KindProcessor().work(job, JobControl())
    assert find_job(superuser, job_id).as_dict()["kind"] == "later"
    assert not visible_to(user, RestoreJob.objects.all()).exists()
    RestoreJob.objects.update(status="failed")
    with pytest.raises(ServiceError, match="Upgrade it"):
        rerun_job(job_id, by=superuser)
