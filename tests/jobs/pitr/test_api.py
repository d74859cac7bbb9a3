"""The API's operations for point-in-time recovery."""

from urllib.parse import quote
from uuid import uuid4

import pytest
from django.test import Client

from dashboard.api import pitr_schemas
from dashboard.api.schemas import Job
from jobs.drill.recovery.enqueue import request_pitr_drill
from jobs.models import PitrServer, QueuedJob, RestoreJob
from tests.dashboard.api.conftest import client_for, refusal
from tests.jobs.pitr.base_backups import query
from tests.jobs.pitr.recorded import record_drop, recorded_server
from tests.jobs.pitr.recovering import Protected, complete_queued

SLOTS = "SELECT slot_name FROM pg_replication_slots"


@pytest.fixture
def api(superuser):
    return client_for(superuser)


def valid(model, response, status=200):
    """Return a response's JSON, which must have exactly the documented fields."""
    assert response.status_code == status, response.content
    assert set(model.model_validate(response.json()).model_dump(by_alias=True)) == set(response.json())
    return response.json()


@pytest.mark.slow
def test_api_checks_enables_updates_disables_and_deletes_a_pitr_server(api, shop, source):
    body, path = {"database": "shop", "keep_days": 14}, "/pitr/servers/shop"
    query(source, "ALTER ROLE app NOREPLICATION")
    assert valid(pitr_schemas.PitrCheck, api.post("/pitr/check", body))["stops"]
    refused = api.post("/pitr/servers", body)
    assert refusal(refused) == (409, "preflight_failed", None)
    assert "REPLICATION" in refused.json()["error"]["message"]
    query(source, "ALTER ROLE app REPLICATION")
    assert not api.post("/pitr/check", body).json()["stops"]
    assert (query(source, SLOTS), PitrServer.objects.count()) == ([], 0)

    server = valid(pitr_schemas.PitrServer, api.post("/pitr/servers", body), 201)
    assert (query(source, SLOTS), server["keep_days"]) == ([server["slot"]], 14)
    assert refusal(api.post("/pitr/servers", body))[0] == 409
    assert valid(Job, api.post(f"{path}/base-backups"), 202)["id"] == str(QueuedJob.objects.get().pk)

    changed = api.patch(path, {"drill_cron": ""}).json()
    assert (changed["keep_days"], changed["next_drill_at"]) == (14, None)
    wrong = {
        "keep_days": 0,
        "base_backup_cron": "x",
        "timezone": "x",
        "storage": "x",
        "max_retained_bytes": 1,
    }
    for field, value in wrong.items():
        assert refusal(api.patch(path, {field: value})) == (422, "invalid_value", field)
    assert refusal(api.patch(path, {"keep_days": 2}))[1] == "confirmation_required"
    assert api.patch(path, {"keep_days": 2, "confirm": "shop"}).json()["keep_days"] == 2

    assert refusal(api.delete(f"{path}?confirm=shop"))[0] == 409
    assert refusal(api.post(f"{path}/disable"))[1] == "confirmation_required"
    disabled = valid(pitr_schemas.DisabledPitrServer, api.post(f"{path}/disable", {"confirm": "shop"}))
    assert (disabled["state"], disabled["drop_slot_sql"], query(source, SLOTS)) == ("disabled", None, [])
    assert refusal(api.patch(path, {"keep_days": 3}))[0] == 409
    assert refusal(api.delete(path))[1] == "confirmation_required"
    assert api.delete(f"{path}?confirm=shop").status_code == 204
    assert refusal(api.get(path))[0] == 404


@pytest.mark.slow
def test_api_lists_the_recovery_point_of_a_dropped_table_and_recovers_it(
    transactional_db, api, source, superuser, tmp_path
):
    shop = Protected(source, superuser, tmp_path)
    shop.run("CREATE TABLE orders AS SELECT 1 AS id; CREATE TABLE other ()")
    shop.back_up()
    shop.run("DROP TABLE orders")
    end = shop.store().isoformat()
    (point,) = api.get("/pitr/servers/shop/points?kind=drop_table").json()["items"]
    body = {"server": "shop", "into": "shop", "options": {"tables": ["orders"]}}
    for more, expected in [
        ({}, (422, "missing_field", "at")),
        ({"at": end, "before": point["id"]}, (422, "invalid_value", "before")),
        ({"at": "noon"}, (422, "invalid_value", "at")),
        ({"before": "x"}, (422, "invalid_value", "before")),
        ({"at": end, "server": "x"}, (422, "invalid_value", "server")),
        ({"at": end, "private_key": "x"}, (422, "invalid_value", "private_key")),
        ({"at": "2020-01-01 00:00"}, (422, "refused", None)),
        ({"before": point["id"]}, (422, "confirmation_required", "confirm")),
    ]:
        assert refusal(api.post("/recoveries", body | more)) == expected
    assert api.post("/recoveries/check", body | {"at": end}).json()["mode"] == "existing"
    assert not RestoreJob.objects.exists()

    body |= {"before": point["id"], "confirm": "shop"}
    job = valid(Job, api.post("/recoveries", body, idempotency_key="once"), 202)
    complete_queued()

    assert shop.run("SELECT id FROM orders") == [1]
    again = api.post("/recoveries", body, idempotency_key="once").json()
    assert (again["id"], again["status"]) == (job["id"], "completed")
    assert again["recovery"]["stop_lsn"]


def test_api_shows_pitr_servers_paginates_recovery_points_and_queues_one_drill(api, superuser):
    server = recorded_server(superuser, "eu/main", drill_result="failed", drill_id=uuid4())
    path = f"/pitr/servers/{quote(server.name, safe='')}"
    status = valid(pitr_schemas.PitrServer, api.get(path))
    assert (len(status["windows"]), status["problems"][0]["kind"]) == (1, "drill_failed")
    assert [one["name"] for one in api.get("/pitr/servers").json()["items"]] == ["eu/main"]

    record_drop(server, "old", 9)
    record_drop(server, "new", 1)
    first = api.get(f"{path}/points?limit=1").json()
    second = api.get(f"{path}/points?limit=1&cursor={first['next']}").json()
    assert [page["items"][0]["table"] for page in (first, second)] == ["new", "old"]
    assert pitr_schemas.RecoveryPoint.model_validate(first["items"][0]).recoverable
    for only in ("kind=truncate", "database=other"):
        assert api.get(f"{path}/points?{only}").json()["items"] == []

    jobs = [valid(Job, api.post(f"{path}/drills"), 202) for _ in range(2)]
    assert (jobs[0]["id"], jobs[0]["kind"]) == (jobs[1]["id"], "drill")


def test_pitr_servers_and_jobs_are_hidden_from_non_superusers_and_limited_tokens(user, superuser):
    job_id = request_pitr_drill(recorded_server(user))  # Its owner is no longer a superuser.
    limited = [client_for(user), client_for(superuser, "operator"), client_for(superuser, "viewer")]
    for api in limited:
        for path in ("/pitr/servers", "/pitr/servers/pg-main", "/pitr/servers/none"):
            assert refusal(api.get(path)) == (403, "forbidden", None)
        assert api.get("/jobs").json()["items"] == []
        for method, action in (("GET", ""), ("POST", "/cancel"), ("POST", "/rerun")):
            assert refusal(api.request(method, f"/jobs/{job_id}{action}"))[0] in (403, 404)
    browser = Client()
    browser.force_login(user)
    for path in (
        "/admin/",
        "/admin/jobs/activityevent/",
        "/admin/jobs/restorejob/",
        "/admin/jobs/queuedjob/",
    ):
        assert "pg-main" not in browser.get(path, follow=True).content.decode(), path
    assert QueuedJob.objects.get().status == "pending"
    assert client_for(superuser).get(f"/jobs/{job_id}").status_code == 200
