"""Repairs from a provider's clones, for which copies of the database on the same server stand in."""

import uuid
from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from jobs.access import teams
from jobs.access.roles import Role, acting_in, set_role
from jobs.catalog.expiry import trash_expired
from jobs.history.cancel import cancel_job
from jobs.models import ActivityEvent, BackupJob, CloneRepair, Database, QueuedJob, RestoreJob, Storage
from pgbr.crypto import age
from schedules.clones.check import check_clones
from schedules.clones.steps import remove_expired, start_due_previews, start_dumps
from schedules.models import Schedule
from tests.abuse.pages import Page
from tests.dashboard.api.conftest import client_for
from tests.dashboard.pages.conftest import browser
from tests.jobs.restore.encrypted import KEY
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders
from tests.servers import SUPERUSER

PRICES = """
CREATE TABLE "Prices" (id int PRIMARY KEY, cents int, note text) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF "Prices" FOR VALUES FROM (0) TO (3);
CREATE TABLE high PARTITION OF "Prices" FOR VALUES FROM (3) TO (10);
INSERT INTO "Prices" SELECT n, 100 * n, 'old' FROM generate_series(1, 4) AS n;
CREATE TABLE other (id int PRIMARY KEY);
"""
TABLE = 'public."Prices"'
ROWS = 'SELECT * FROM "Prices" ORDER BY id'


@pytest.fixture
def live(make_live):
    return make_live(PRICES)


def clone(live):
    """Copy the live database, and return the copy's URL."""
    name = live.restores.name("clone")
    live.restores.made.append((live.server, name))
    with live.connect() as session:
        session.execute(f'CREATE DATABASE "{name}" TEMPLATE "{live.name}"'.encode())
    return live.server.url(name)


def run_dumps(live):
    """Run the dumps, and return the request after the maintenance task has seen them."""
    start_due_previews()
    assert not RestoreJob.objects.exists()
    for dump_id in CloneRepair.objects.get().dump_ids:
        dump = live.restores.backups.finish(dump_id)
        assert dump.status == "completed", dump.error
    start_due_previews()
    start_due_previews()
    return CloneRepair.objects.get()


def apply_preview(live, *arguments):
    preview = live.restores.finish(RestoreJob.objects.get().id)
    assert preview.status == "completed", preview.error
    said = live.command(
        "enqueue_repair", live.database.name, f"--apply={preview.id}", "--yes", "--json", *arguments
    )
    assert said.code == 0, said.err
    assert live.restores.finish(uuid.UUID(said.objects[0]["id"])).status == "completed"


def command(live, *arguments, urls):
    user = f"--user={live.database.user.username}"
    arguments = live.database.name, "--table", TABLE, user, *arguments
    return live.call("enqueue_clone_repair", *arguments, stdin="\n".join(urls))


def test_two_clones_revert_the_mistake_in_all_partitions_and_keep_later_edits(live):
    before = clone(live)
    live.run('UPDATE "Prices" SET cents = 0; DELETE FROM "Prices" WHERE id = 4')
    urls = [before, clone(live)]
    live.run("""UPDATE "Prices" SET note = 'new' WHERE id = 1""")
    assert "--confirm-order" in command(live, "--two-clones", urls=urls).err
    said = command(live, "--two-clones", "--confirm-order", urls=urls)
    assert (said.code, "billed" in said.err) == (0, True), said.err
    run_dumps(live)
    apply_preview(live)
    assert live.ask(ROWS) == [(1, 100, "new"), (2, 200, "old"), (3, 300, "old"), (4, 400, "old")]
    assert not BackupJob.objects.filter(database=live.database).exists()
    models = (QueuedJob, BackupJob, RestoreJob, ActivityEvent, CloneRepair)
    assert before not in str([said, *(list(model.objects.values()) for model in models)])


def test_command_selects_columns_and_rows_and_stores_no_condition_in_plain_text(live):
    before = clone(live)
    live.run("""UPDATE "Prices" SET cents = 0, note = CASE id WHEN 2 THEN 'other' ELSE 'hush-hush' END;
        ALTER TABLE "Prices" RENAME cents TO amount""")
    options = "--column=amount", "--map-column=cents=amount", "--where=id<4", "--where-new=note=hush-hush"
    said = command(live, *options, urls=[before])
    assert said.code == 0, said.err
    models = (QueuedJob, BackupJob, ActivityEvent, CloneRepair)
    assert "hush-hush" not in str([said, *(list(model.objects.values()) for model in models)])
    assert run_dumps(live).sealed_choices == ""
    apply_preview(live)
    assert [row[1] for row in live.ask(ROWS)] == [100, 0, 300, 0]
    assert "old" not in [row[2] for row in live.ask(ROWS)]


def test_api_selects_kinds_and_insists_on_values(live):
    body = {"database": live.database.name, "tables": [TABLE], "before_url": clone(live)}
    live.run("""DELETE FROM "Prices" WHERE id = 1; INSERT INTO "Prices" VALUES (5, 0, 'old'), (6, 0, 'b')""")
    body |= {"only": ["inserted"], "where": ["note=old", "note=B"], "exact_values": True}
    response = client_for(live.database.user, "admin").post("/clone-repairs", body)
    assert response.status_code == 202, response.text
    run_dumps(live)
    apply_preview(live)
    assert [row[0] for row in live.ask(ROWS)] == [2, 3, 4, 6]


def test_command_waits_for_the_dump_and_the_preview(live, start_worker):
    before = clone(live)
    live.run('DELETE FROM "Prices" WHERE id > 2')
    start_worker()
    said = command(live, "--timeout=120", urls=[before])
    assert said.code == 0, said.err
    assert "2 rows" in said.out
    assert f"--apply {RestoreJob.objects.get().id}" in said.out
    assert "2 rows of public.Prices: deleted" in said.out


def test_guide_leads_from_the_table_to_the_preview_of_a_clone(live):
    client, before = browser(live.database.user), clone(live)
    live.run('DELETE FROM "Prices" WHERE id > 2')
    guide = client.get(reverse("restore-guide", args=[live.database.pk]), {"what": "rows"})
    assert guide.context["tables"] == [TABLE, "public.other"]
    path = reverse("restore-clones", args=[live.database.pk])
    assert f'formaction="{path}"' in guide.text
    fields = Page(client.get(path, {"table": TABLE}).text).forms[-1].fields
    refused = client.post(path, fields | {"before_url": before, "after_url": before})
    assert (refused.status_code, "Confirm their order" in refused.text) == (400, True)
    assert before not in refused.text
    waiting = client.post(path, fields | {"before_url": before}).url
    assert "Refresh" in client.get(waiting).headers
    preview_id = run_dumps(live).preview_id
    assert client.get(waiting).url == reverse("admin:jobs_restorejob_change", args=[preview_id])
    apply_preview(live)
    assert len(live.ask(ROWS)) == 4


def test_unusable_clones_are_refused_and_nothing_is_stored(live):
    api, before, count = client_for(live.database.user, "admin"), clone(live), Database.objects.count()
    live.run("CREATE TABLE newer (id int)")
    body = {"database": live.database.name, "tables": [TABLE], "before_url": before, "confirm_order": True}
    for changes, reason in (
        ({"before_url": live.server.url(live.name)}, "leads to the live database"),
        ({"after_url": live.server.url(live.name, SUPERUSER)}, "leads to the live database"),
        ({"after_url": before}, "same clone"),
        ({"tables": ["newer"]}, "lacks public.newer"),
        ({"tables": ["absent"]}, "matches no table"),
        ({"where": ["id"]}, "COLUMN=VALUE"),
        ({"map_columns": ["note"]}, "OLD=NEW"),
        ({"columns": ["note"], "only": ["deleted"]}, "narrows updates"),
        ({"tables": []}, "at least one table"),
        ({"before_url": "nonsense"}, "before_url"),
    ):
        response = api.post("/clone-repairs", body | changes)
        assert (response.status_code, reason in response.text) == (422, True), response.text
    assert (Database.objects.count(), CloneRepair.objects.count()) == (count, 0)


def test_dumps_follow_the_schedules_storage_and_keys_and_then_expire(live, tmp_path):
    user = live.database.user
    storage = Storage.objects.create(user=user, name="own", kind="folder", folder=str(tmp_path / "own"))
    (tmp_path / "own").mkdir()
    settings = {"user": user, "database": live.database, "cron_expression": "0 0 * * *"}
    Schedule.objects.create(name="open", **settings)
    Schedule.objects.create(name="secret", seal_to=age.public_key(KEY), **settings).storages.add(storage)
    api = client_for(user, "admin")
    body = {"database": live.database.name, "tables": [TABLE], "before_url": clone(live)}
    assert "private_key" in api.post("/clone-repairs", body).text
    dump_id = api.post("/clone-repairs", body | {"private_key": KEY}).json()["id"]
    request = run_dumps(live)
    assert api.get(f"/clone-repairs/{dump_id}").json()["preview_id"] == str(request.preview_id)
    assert (request.sealed_key, live.restores.finish(request.preview_id).status) == ("", "completed")
    dump = BackupJob.objects.get(id=dump_id)
    assert (dump.copies.get().storage, dump.manifest["sealed"]) == (storage, [age.public_key(KEY)])
    assert dump.database.target_only
    assert dump.expires_at - dump.completed_at < timedelta(days=4)

    remove_expired()
    assert Database.objects.filter(id=dump.database_id).exists()
    BackupJob.objects.filter(id=dump_id).update(expires_at=timezone.now())
    CloneRepair.objects.update(expires_at=timezone.now())
    remove_expired()
    assert (Database.objects.filter(id=dump.database_id).exists(), trash_expired()) == (False, 1)


def test_clone_is_forgotten_after_a_cancelled_dump_and_the_removal_of_the_live_database(live):
    user = live.database.user
    request = start_dumps(check_clones(live.database, [TABLE], clone(live), by=user), by=user)
    cancel_job(request.id, by=user)
    start_due_previews()
    page = browser(user).get(reverse("restore-clones", args=[live.database.pk]), {"request": request.id})
    assert ("did not complete" in page.text, "Refresh" in page.headers) == (True, False)
    live.database.delete()
    CloneRepair.objects.update(expires_at=timezone.now())
    remove_expired()
    assert not Database.objects.filter(id__in=request.clone_ids).exists()


def test_preview_needs_the_rights_that_the_user_has_when_it_starts(live):
    user = live.database.user
    start_dumps(check_clones(live.database, [TABLE], clone(live), by=user), by=user)
    set_role(user, Role.VIEWER)
    assert "requires the Operator role" in run_dumps(live).error


def test_member_of_a_team_gets_a_preview_in_the_team(live, superuser):
    team = teams.create("Shop", by=superuser)
    Database.objects.filter(id=live.database.id).update(user=team.account)
    database, member = Database.objects.get(id=live.database.id), acting_in(superuser, team)
    start_dumps(check_clones(database, [TABLE], clone(live), by=member), by=member)
    assert run_dumps(live).error == ""
    assert RestoreJob.objects.get().user == team.account
