"""Repairs through the API, and who may start them and see their rows."""

from django.contrib.auth.models import User

from dashboard.api.schemas import Job
from jobs import services
from jobs.access import teams
from jobs.access.roles import Role, acting_in, set_role
from jobs.models import ActivityEvent, BackupJob, Database, RestoreJob
from jobs.repair.checks.permissions import may_see_values
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.ordering import CONFLICT, IDS, MARKER, VISITS, finished
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed

FROM_BACKUP = {"database": "shop", "backup": "latest:shop", "options": {"tables": ["orders"]}}


def test_preview_is_viewed_applied_undone_and_redone_through_the_api(backed_up, start_worker):
    api, confirm = client_for(backed_up.user, "operator"), {"confirm": backed_up.name}
    start_worker("--queue", "restore")
    backed_up.run(CONFLICT)

    def run(path, body):
        response = api.post(path, body)
        assert response.status_code == 202, response.content
        job = api.get(f"/jobs/{response.json()['id']}?wait=60").json()
        assert Job.model_validate(job).model_dump() == job
        return job

    preview = run("/repairs", FROM_BACKUP | {"preview": True})
    (counts,) = preview["repair"]["result"]["tables"]
    assert (preview["kind"], counts["inserted"], counts["conflicts"]) == ("repair", 1, 1)
    samples = api.get(f"/repairs/{preview['id']}/samples")
    assert "no-store" in samples.headers["Cache-Control"]
    assert sorted(one["old"][1] for one in samples.json()["samples"]) == [f"{MARKER}-2", f"{MARKER}-3"]

    path = f"/repairs/{preview['id']}/apply"
    unconfirmed = api.post(path)
    assert refusal(unconfirmed) == (422, "confirmation_required", "confirm")
    assert "public.orders: 1 row inserted" in unconfirmed.json()["error"]["message"]
    stopped = run(path, confirm)
    assert (stopped["status"], "`skip_conflicts`" in stopped["error"]) == ("failed", True)
    assert backed_up.run(IDS) == [1, 4, 5, 6, 9]
    done = run(f"/repairs/{stopped['id']}/apply", confirm | {"skip_conflicts": True})
    assert backed_up.run(IDS) == [1, 3, 4, 5, 6, 9]
    assert len(api.get(f"/repairs/{done['id']}/samples").json()["samples"]) == 2
    assert refusal(api.post(path, confirm)) == (409, "conflict", None)
    assert refusal(api.post(f"/jobs/{done['id']}/rerun"))[1] == "confirmation_required"

    assert api.post(f"/jobs/{done['id']}/undo", confirm).json()["undone_at"]
    assert backed_up.run(IDS) == [1, 4, 5, 6, 9]
    assert api.post(f"/jobs/{done['id']}/redo", confirm).json()["undone_at"] is None

    backed_up.run("DELETE FROM orders WHERE id IN (3, 9)")
    done = run("/repairs", FROM_BACKUP | confirm)
    backed_up.run("UPDATE orders SET note = 'later' WHERE id = 3")
    assert refusal(api.post(f"/jobs/{done['id']}/undo", confirm))[0] == 409
    skipped = api.post(f"/jobs/{done['id']}/undo", confirm | {"skip_conflicts": True})
    assert skipped.status_code == 200, skipped.content
    assert backed_up.run(IDS) == [1, 3, 4, 5, 6]


def test_invalid_requests_name_their_field(backed_up):
    api = client_for(backed_up.user)
    for changes, field in (
        ({"backup": None}, "transaction"),
        ({"at": "now"}, "at"),
        ({"database": "missing"}, "database"),
        ({"into": "missing"}, "into"),
        ({"backup": "x"}, "backup"),
        ({"private_key": "x"}, "private_key"),
        ({"options": {"tables": ['"']}}, "options.tables"),
        ({"options": {"where": [MARKER]}}, "options.where"),
        ({"options": {"keep_columns": [""]}}, "options.keep_columns"),
        ({"options": {"lock_timeout": -1}}, "options.lock_timeout"),
        ({"options": {"source_database": "x"}}, "options.source_database"),
        ({}, "confirm"),
    ):
        response = api.post("/repairs", FROM_BACKUP | changes)
        assert refusal(response)[::2] == (422, field), response.content
        assert MARKER not in response.text
    assert not RestoreJob.objects.exists()


def answers(api, row, body):
    """Return the statuses of viewing a preview's rows, previewing them again and starting a preview."""
    return [
        api.get(f"/repairs/{row.id}/samples").status_code,
        api.post(f"/repairs/{row.id}/apply", {"preview": True}).status_code,
        api.post("/repairs", body | {"preview": True}).status_code,
    ]


def test_rows_of_a_backup_need_the_rights_to_restore_and_to_download(backed_up, other_user, superuser, call):
    owner, shop = backed_up.user, backed_up.database
    copy = services.register(owner, "copy", backed_up.url, by=owner)
    row, body = backed_up.repair(preview=True), FROM_BACKUP
    allowed, forbidden, hidden = [200, 202, 202], [403] * 3, [404, 404, 422]
    for api, expected in (
        (client_for(owner, "viewer"), forbidden),
        (client_for(owner, "backup"), forbidden),
        (client_for(other_user), hidden),
        (client_for(owner, databases=[copy]), hidden),
        (client_for(owner, "operator", databases=[shop]), allowed),
        (client_for(superuser, "operator"), allowed),
    ):
        assert answers(api, row, body) == expected
    views = ActivityEvent.objects.filter(action="view rows", object_id=str(row.id))
    assert sorted(views.values_list("username", flat=True)) == ["ada", "root"]

    # The rights are evaluated at each view.
    api, limited = client_for(owner), client_for(owner, databases=[shop])
    BackupJob.objects.update(database=copy)
    assert answers(limited, row, body | {"backup": str(row.backup_id)}) == hidden
    BackupJob.objects.update(database=shop)
    Database.objects.filter(pk=copy.pk).update(protected=True)
    assert answers(api, row, body) == [422] * 3
    Database.objects.update(protected=False)
    set_role(owner, Role.VIEWER)
    assert answers(api, row, body) == forbidden
    counts = call("wait_job", str(row.id), "--user", "ada")
    assert (counts.code, MARKER in counts.out) == (0, False)
    assert "2 rows would be inserted" in counts.out
    assert views.count() == 2


def test_rows_of_a_team_follow_the_members_role(backed_up, other_user, superuser):
    row, team = backed_up.repair(preview=True), teams.create("Shop", by=superuser)
    for model in (Database, BackupJob, RestoreJob):
        model.objects.update(user=team.account)
    row = RestoreJob.objects.get(id=row.id)
    for role, expected in ((Role.VIEWER, False), (Role.OPERATOR, True)):
        teams.set_member(team, other_user, role, by=superuser)
        assert may_see_values(row, acting_in(other_user, team)) is expected
    assert not may_see_values(row, other_user)
    assert not may_see_values(row, backed_up.user)


def test_rows_from_the_wal_are_only_for_superusers(streamed):
    root, mistake = streamed.user, streamed.mistake("DELETE FROM visits")
    body, api = {"database": "shop", "transaction": mistake}, client_for(root)
    row = finished(streamed.revert(mistake, preview=True))
    assert answers(client_for(root, "operator"), row, body) == [404, 404, 403]
    assert answers(client_for(root, databases=[streamed.database]), row, body) == [404, 404, 403]
    assert refusal(api.post("/repairs", body | {"options": {"tables": [""]}}))[2] == "options.tables"
    assert api.post("/repairs", body | {"confirm": "shop"}).status_code == 202
    complete_queued()
    assert streamed.run(VISITS) == ["a", "a", "b"]
    demoted = client_for(root)
    User.objects.filter(pk=root.pk).update(is_superuser=False)
    assert answers(demoted, row, body) == [404, 404, 403]
