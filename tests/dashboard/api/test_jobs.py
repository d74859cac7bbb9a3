"""Starting backups, listing jobs, and idempotency keys."""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from datetime import timedelta
from typing import Any
from urllib.parse import quote

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.utils import timezone

from dashboard import idempotency
from dashboard.api.paging import PageQuery, paginate
from dashboard.api.schemas import Job
from jobs import services
from jobs.models import BackupJob, Database, QueuedJob
from jobs.models.api import IdempotencyKey
from tests.at_once import at_once
from tests.conftest import Enqueue
from tests.dashboard.api.conftest import ApiClient, client_for, refusal

URL = "postgres://shop@db.invalid/shop"
BACKUPS = "/databases/shop/backups"


@pytest.fixture
def shop(make_database: Callable[..., Database]) -> Database:
    return make_database(URL)


def test_api_returns_the_same_json_for_a_new_backup_as_list_jobs(user: User, shop: Database) -> None:
    api = client_for(user, "backup")
    body = {"options": {"exclude_tables": ["logs"]}, "label": "v2", "pin": True, "expire_days": 3}
    response = api.post(BACKUPS, body)
    printed = io.StringIO()
    call_command("list_jobs", "--json", "--user", "ada", stdout=printed)
    job = response.json()
    assert (response.status_code, job) == (202, json.loads(printed.getvalue()))
    assert Job.model_validate(job).model_dump() == job
    assert (job["status"], job["label"], job["pinned"]) == ("pending", "v2", True)
    assert response.headers["Location"] == f"/api/v1/jobs/{job['id']}"
    assert api.get(f"/jobs/{job['id']}").json() == job
    assert QueuedJob.objects.get().payload["flags"] == {"exclude_tables": ["logs"]}


@pytest.mark.parametrize("name", ["my shop v1.2", "Größe/数据", "a/backups", "50%?#"])
def test_api_paths_accept_database_names_with_special_characters(
    api: ApiClient, make_database: Callable[..., Database], name: str
) -> None:
    make_database(URL, name)
    assert api.post(f"/databases/{quote(name, safe='')}/backups").json()["database"] == name


def test_an_invalid_backup_names_the_field_and_not_the_value(api: ApiClient, shop: Database) -> None:
    cases: list[tuple[dict[str, Any], str, str]] = [
        ({"lable": "s3cret"}, "unknown_field", "lable"),
        ({"options": {"table": ["s3cret"]}}, "unknown_field", "options.table"),
        ({"options": {"exclude_tables": ["s3cret.b.c.d"]}}, "invalid_value", "options.exclude_tables"),
        ({"options": {"jobs": 10**30}}, "invalid_value", "options.jobs"),
        ({"options": "s3cret"}, "invalid_value", "options"),
        ({"pin": "s3cret"}, "invalid_value", "pin"),
        ({"expire_days": 10**30}, "invalid_value", "expire_days"),
        ({"label": "s3cret" * 1000}, "invalid_value", "label"),
        ({"label": "s3cret\0"}, "invalid_value", "label"),
        ({"storage": "s3cret\ud800"}, "invalid_value", "storage"),
        ({"storage": "nowhere"}, "invalid_value", "storage"),
    ]
    for body, code, field in cases:
        response = api.post(BACKUPS, body)
        assert refusal(response) == (422, code, field)
        assert "s3cret" not in response.text
        assert "--" not in response.text
    assert not QueuedJob.objects.exists()


def test_another_account_sees_neither_the_database_nor_the_job(
    api: ApiClient, shop: Database, other_user: User
) -> None:
    job, stranger = api.post(BACKUPS).json(), client_for(other_user)
    assert refusal(stranger.post(BACKUPS)) == (404, "not_found", None)
    assert refusal(stranger.get(f"/jobs/{job['id']}?wait=60")) == (404, "not_found", None)
    assert stranger.get("/jobs").json() == {"items": [], "next": None}


def test_api_job_pagination_is_stable_when_jobs_are_added_or_end(
    api: ApiClient, user: User, enqueue: Enqueue
) -> None:
    same_time = timezone.now() - timedelta(hours=1)
    jobs = [enqueue(payload={"database_name": "shop"}, created_at=same_time) for _ in range(5)]
    seen, cursor = [], ""
    for job in jobs[:3]:
        page = api.get(f"/jobs?limit=2&cursor={cursor}").json()
        seen += [item["id"] for item in page["items"]]
        cursor = page["next"]
        enqueue()
        services.cancel_job(job.id, by=user)
    assert (seen, cursor) == (sorted((str(job.id) for job in jobs), reverse=True), None)
    assert BackupJob.objects.count() == 3

    enqueue("migration", {"target_database_name": "shop"})
    counts = {"database=shop": 6, "status=cancelled": 3, "queue=migration": 1, "database=x": 0}
    assert {query: len(api.get(f"/jobs?{query}").json()["items"]) for query in counts} == counts


@pytest.mark.parametrize("order", [("name", "id"), ("-created_at", "-id")])
def test_a_queryset_is_paginated(make_database: Callable[..., Database], order: tuple[str, str]) -> None:
    for name in "cab":
        make_database(URL, name)
    rows = Database.objects.all()
    first = paginate(rows, PageQuery(limit=2), str, order)
    second = paginate(rows, PageQuery(limit=2, cursor=first["next"]), str, order)
    assert first["items"] + second["items"] == [str(row) for row in rows.order_by(*order)]
    assert second["next"] is None


def test_idempotency_key_returns_the_same_job_only_for_the_same_request(
    api: ApiClient, shop: Database
) -> None:
    assert api.post(BACKUPS, {"storage": "nowhere"}, idempotency_key="k").status_code == 422
    first = api.post(BACKUPS, {"label": "a", "pin": True}, idempotency_key="k")
    again = api.post(BACKUPS, b'{"pin":true,"label":"a"}', idempotency_key="k")
    assert (again.status_code, again.json()) == (202, first.json())
    assert [each.headers.get("Idempotent-Replayed") for each in (first, again)] == [None, "true"]
    reused = (422, "idempotency_key_reused", "Idempotency-Key")
    assert refusal(api.post(BACKUPS, {"label": "b"}, idempotency_key="k")) == reused
    assert (
        refusal(api.post("/databases/x/backups", {"label": "a", "pin": True}, idempotency_key="k")) == reused
    )
    for key in ("", "k" * 256, "\0"):
        assert refusal(api.post(BACKUPS, idempotency_key=key)) == (422, "invalid_value", "Idempotency-Key")
    assert QueuedJob.objects.count() == 1


def test_idempotency_key_is_scoped_to_one_account_and_expires_after_a_day(
    api: ApiClient, shop: Database, superuser: User
) -> None:
    ids = {each.post(BACKUPS, idempotency_key="k").json()["id"] for each in (api, client_for(superuser))}
    IdempotencyKey.objects.update(created_at=timezone.now() - timedelta(hours=24, minutes=1))
    ids.add(api.post(BACKUPS, idempotency_key="k").json()["id"])
    assert len(ids) == 3
    idempotency.purge_expired()
    assert IdempotencyKey.objects.get().user.username == "ada"


def test_concurrent_requests_with_one_idempotency_key_create_one_job(
    transactional_db: None, api: ApiClient, shop: Database
) -> None:
    responses = at_once(20, lambda: ApiClient(api.secret).post(BACKUPS, idempotency_key="deploy-7"))
    answers = {(response.status_code, response.json()["id"]) for response in responses}
    assert answers == {(202, str(QueuedJob.objects.get().id))}
