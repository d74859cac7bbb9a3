"""How a stored row history is shown, and to whom."""

from functools import partial
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group
from django.urls import reverse
from django.utils import timezone

from dashboard.monitoring.metrics import _last_day_stats
from jobs.access import teams
from jobs.databases.registration import register
from jobs.errors import Forbidden, InvalidValue
from jobs.models import ActivityEvent, RepairChunk, RestoreJob
from jobs.pitr.base_backup.suspect_jobs import suspect_jobs
from jobs.pitr.recovery.processor import RecoveryProcessor
from jobs.queue.claim import claim
from jobs.repair.checks.permissions import require_rights
from jobs.requests.row_history import read_query
from jobs.row_history.result import Gap
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recorded import recorded_server
from tests.jobs.row_history.recorded import recorded_history, truncations, update

SECRET = "tangerine"


@pytest.fixture
def server(transactional_db, superuser):
    database = register(superuser, "shop", "postgresql://app:pw@127.0.0.1:1/shop", by=superuser)
    return recorded_server(superuser, "main", database=database)


@pytest.fixture
def record(server, superuser, client):
    client.force_login(superuser)
    return partial(recorded_history, server, server.database, superuser)


@pytest.fixture
def row(record):
    return record([update(1, {"note": SECRET}, {"note": None})], where=[f"note={SECRET}"])


def test_values_are_unambiguous_and_harmless(record, call, client):
    old = {"a": None, "b\x1b": "\x1b[2J\n", "long": "x" * 5000 + "before" + "y" * 5000}
    new = {"a": "NULL", "b\x1b": "<b>\\n", "long": "x" * 5000 + "after" + "y" * 5000, "big": ""}
    row = record([update(1, old, new)])
    out, page = call("wait_job", str(row.id)).out, client.get(row.kind.url(row.id)).text
    assert "a: NULL -> 'NULL'" in out
    assert r"b\x1b: '\x1b[2J\n' -> '<b>\\n'" in out
    assert "big: (not read) -> ''" in out
    assert "&lt;b&gt;" in page
    for text in (out, page):
        assert "xbeforey" in text
        assert "xaftery" in text
        assert "x" * 200 not in text


def test_many_gaps_share_a_line_of_the_command_but_not_of_the_json(record, call):
    job = str(record(gaps=truncations(13), search="a").id)
    out = call("wait_job", job).out
    assert "This history is incomplete for 13 tables." in out
    assert "truncated" not in out
    assert call("wait_job", job, "--verbosity", "2").out.count("truncated") == 13
    (result,) = call("wait_job", job, "--json").objects
    assert len(result["history"]["gaps"]) == 13


def test_the_folded_line_does_not_hide_a_gap_in_all_tables(record, call):
    everywhere = Gap(timezone.now(), timezone.now(), "The WAL is missing.")
    row = record(gaps=[everywhere, *truncations(13)], search="a")
    assert "incomplete for 1 period and 13 tables." in call("wait_job", str(row.id)).out


def test_pages_of_the_api_have_each_transaction_once_and_its_values_unchanged(record, superuser):
    values = {"error": "Use `--where`. " * 10_000}
    row = record([update(number, {"error": None}, values) for number in (3, 2, 1)])
    api, path = client_for(superuser), f"/row-histories/{row.id}?limit=2"
    first = api.get(path).json()
    second = api.get(f"{path}&cursor={first['next']}").json()
    assert [each["transaction"] for each in first["items"] + second["items"]] == ["1-3-5", "1-2-4", "1-1-3"]
    assert second["next"] is None
    assert second["items"][0]["changes"][0]["new"] == values


def test_each_view_is_audited_until_the_values_expire(row, superuser, client, call):
    api, url = client_for(superuser), row.kind.url(row.id)

    def views():
        form = client.get(reverse("history-new"), {"database": row.database_id, "like": row.id})
        result = api.get(f"/row-histories/{row.id}")
        return [client.get(url).text, form.text, result.text, str(call("wait_job", str(row.id)))]

    assert all(SECRET in text for text in views())
    assert SECRET not in client.get(url, headers={"X-Pgbr-Live": "1"}).text
    assert SECRET not in api.get(f"/jobs/{row.id}").text
    assert ActivityEvent.objects.filter(action="view history").count() == 4
    for model in (ActivityEvent, RepairChunk, RestoreJob):
        assert SECRET not in str(list(model.objects.values()))

    RepairChunk.objects.update(expires_at=timezone.now())
    for text in (*views(), call("rerun_job", str(row.id)).err):
        assert SECRET not in text
        assert "deleted after a day" in text


def test_neither_the_owner_nor_a_team_nor_a_limited_token_is_enough(row, user, superuser, client, call):
    limited = client_for(superuser, databases=[row.database])
    assert limited.get(f"/row-histories/{row.id}").status_code == 403
    team = teams.create("ops", by=superuser)
    teams.set_member(team, user, "admin", by=superuser)
    client.force_login(user)
    for owner, options in ((team.account, ["--team=ops"]), (user, [])):
        for each in (row, row.database):
            type(each).objects.update(user=owner)
        options.append(f"--user={user.username}")
        assert "requires a pgbr superuser" in call("history", "shop", "--table=orders", *options).err
        assert call("wait_job", str(row.id), *options).code == 2
    assert SECRET not in client.get(row.kind.url(row.id), follow=True).text
    assert client.get(reverse("history-new"), {"database": row.database_id}).status_code == 403


def test_a_history_is_not_a_restore(row, server, client, call):
    assert list(suspect_jobs()) == []
    assert _last_day_stats("restore_jobs") == {}
    assert str(row.id) not in client.get(reverse("pitr-server", args=[server.pk])).text
    assert str(row.id) not in client.get("/admin/jobs/all/?type=restore").text
    assert call("undo", str(row.id), "--yes").code == 2


def test_an_older_worker_that_takes_it_for_a_recovery_fails_it_before_connecting(row, call):
    assert call("rerun_job", str(row.id)).code == 0
    (job,) = claim("restore", 1, "tests")
    with pytest.raises(JobFailed, match="no valid mode"):
        RecoveryProcessor().work(job, JobControl())


def test_invalid_requests_name_their_field(server, superuser):
    api = client_for(superuser)
    for field, values in (
        ("table", {"table": ""}),
        ("limit", {"limit": 0}),
        ("until", {"until": "never"}),
        ("since", {"since": "1 hour ago", "until": "2 hours ago"}),
        ("options.where", {"options": {"where": [SECRET]}}),
        ("options.where_new", {"options": {"where_new": ["a=1"], "only": ["deleted"]}}),
    ):
        response = api.post("/row-histories", {"database": "shop", "table": "orders"} | values)
        assert refusal(response) == (422, "invalid_value", field)
        assert SECRET not in response.text


def test_a_link_fills_the_form_and_a_value_needs_its_column(row, client):
    url = f"{reverse('history-new')}?database={row.database_id}"
    form = client.get(f"{url}&table=orders&column=a&column=b&only=updated").context["history_form"]
    assert [form[name].value() for name in ("table", "columns", "only")] == ["orders", "a\nb", ["updated"]]
    assert "Enter both" in client.post(url, {"table": "orders", "known_value": "47"}).text


def test_the_api_advises_a_field_that_it_accepts(server, superuser, monkeypatch):
    monkeypatch.setattr("dashboard.api.row_histories.check_order", lambda *_, **__: [])
    api, body = client_for(superuser), {"database": "shop", "options": {"where": ["id=1"]}}

    assert "give `table` too" in api.post("/row-histories", body).json()["error"]["message"]
    assert api.post("/row-histories", body | {"table": "orders"}).status_code == 202


def test_a_viewer_is_told_that_a_search_needs_a_superuser(server, user, call):
    user.groups.set([Group.objects.get_or_create(name="viewer")[0]])
    register(user, "mine", "postgresql://app:pw@127.0.0.1:1/mine", by=server.database.user)
    body = {"database": "mine", "options": {"search": "Ann"}}

    assert (
        "requires a pgbr superuser" in call("history", "mine", "--search", "Ann", "--user", user.username).err
    )
    assert (
        "requires a pgbr superuser"
        in client_for(user, "viewer").post("/row-histories", body).json()["error"]["message"]
    )


def test_a_search_text_in_another_encoding_is_not_called_too_long():
    typed = "café".encode("latin-1")
    with pytest.raises(InvalidValue, match="Convert the text to UTF-8"):
        read_query("", search=typed.decode(errors="surrogateescape"))
    assert read_query("", search=typed.decode("latin-1")).search == "café"


def test_a_viewer_is_told_that_a_repair_from_the_wal_needs_a_superuser(server, user):
    user.groups.set([Group.objects.get_or_create(name="viewer")[0]])
    order = SimpleNamespace(database=server.database, source=SimpleNamespace(server=server))

    with pytest.raises(Forbidden, match="requires a pgbr superuser"):
        require_rights(order, user)
