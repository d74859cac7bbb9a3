"""Moving databases into and out of a team, through the page, the API and the command."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from django.urls import reverse
from django.utils import timezone

from dashboard.accounts.ownership_transfer import TransferBlocked
from dashboard.teams.moving import plan_move
from jobs.access import teams
from jobs.access.roles import Role, set_role
from jobs.access.secrets import encrypt
from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import stored_private_keys
from jobs.connections.metadata_database import PLACEHOLDER_URL
from jobs.errors import Forbidden
from jobs.models import ActivityEvent, BackupJob, Database, NotificationTarget, QueuedJob, RestoreJob, Storage
from jobs.models.team import Team
from pgbr.crypto import age
from schedules.tick import tick
from tests.dashboard.accounts.conftest import nightly, owned_by
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.management.conftest import Call, call
from tests.dashboard.management.targets import DDL, MakeTarget, make_target
from tests.dashboard.pages.conftest import Belongings, MakeBelongings, ada, browser, stored_backup
from tests.jobs.access.teams.conftest import browser_in, text
from tests.jobs.pitr.recorded import recorded_server

__all__ = ["ada", "call", "make_target"]

INTO_OPS = ("--user", "ada", "--to-team", "ops")


def second_database(owned: Belongings) -> Database:
    row = Database.objects.create(user=owned.user, name="crm", sealed_url=owned.database.sealed_url)
    stored_backup(row, owned.storage)
    return row


def encrypt_with_stored_key(storage: Storage, by: User) -> str:
    key = age.generate_key()
    set_encryption(storage, [age.public_key(key)], [key], by=by)
    storage.refresh_from_db()
    return key


def test_moving_a_database_to_a_team_moves_its_backups_jobs_schedules_and_storage(
    ops: Team, ada: Belongings, bob: User, call: Call
) -> None:
    schedule = nightly(ada, next_run_at=timezone.now() - timedelta(seconds=20))
    before = owned_by(ada.user)
    assert "nothing was moved" in call("move_database", "shop-ada", *INTO_OPS, "--dry-run").out
    assert "Pass --yes" in call("move_database", "shop-ada", *INTO_OPS).err
    assert owned_by(ada.user) == before

    (result,) = call("move_database", "shop-ada", *INTO_OPS, "--yes", "--json").objects

    assert (result["owner"], result["databases"][0]["name"]) == ("team:ops", "shop-ada")
    assert (owned_by(ops.account), owned_by(ada.user)) == (before, {})
    assert tick() == 1
    assert QueuedJob.objects.get(schedule_id=schedule.pk).user == ops.account
    events = ActivityEvent.objects.filter(action="hand over").values_list("username", "owner_id")
    assert set(events) == {("ada", ada.user.pk), ("ada", ops.account_id)}
    assert len(call("list_jobs", "--user", "bob", "--team", "ops", "--json").objects) == 3
    assert call("list_jobs", "--user", "ada", "--json").objects == []
    for page in ("job-list", "admin:jobs_activityevent_changelist"):
        assert str(ada.backup.pk) in text(browser_in(ops, bob).get(reverse(page)))


def test_move_does_not_count_a_drill_as_a_restore(ops, ada):
    RestoreJob.objects.create(id=uuid4(), user=ada.user, database=ada.database, kind="drill", mode="drill")
    summary = plan_move([ada.database], ops, by=ada.user).describe()[0]
    assert "1 other job" in summary
    assert "restore" not in summary


def test_moved_database_gets_the_old_owners_name_as_suffix_on_a_name_conflict(
    ops: Team, ada: Belongings, call: Call
) -> None:
    Database.objects.create(user=ops.account, name="shop-ada", sealed_url=ada.database.sealed_url)
    assert (
        "Moved shop-ada (ada) to the team ops." in call("move_database", "shop-ada", *INTO_OPS, "--yes").out
    )
    Database.objects.create(user=ada.user, name="shop-ada", sealed_url=ada.database.sealed_url)
    said = call("move_database", "shop-ada", "--user", "ada", "--team", "ops", "--to-personal", "--yes")
    assert "Moved shop-ada (ops) to ada." in said.out


def test_moving_a_database_requires_the_admin_role_in_source_and_target_account(
    ops: Team, shared: Belongings, ada: Belongings, bob: User, other_user: User, call: Call
) -> None:
    for owner in (bob, other_user):
        Database.objects.create(user=owner, name="own", sealed_url=ada.database.sealed_url)
    set_role(ada.user, Role.OPERATOR)
    for arguments, reason in {
        "own --user bob --to-team ops": "bob does not have it in the team ops",
        "shop-ops --user bob --team ops --to-personal": "bob does not have it in the team ops",
        "shop-ada --user ada --to-team ops": "ada does not have it in the personal account",
        "shop-ops --user ada --team ops --to-personal": "ada does not have it in the personal account",
        "own --user eve --to-team ops": "no team named 'ops'",
        "shop-ops --team ops --to-team ops": "already the owner",
        "shop-ops shop-ada --to-personal": "different owners",
    }.items():
        said = call("move_database", *arguments.split(), "--yes")
        assert (said.code, reason in said.err) == (2, True), said
    assert not ActivityEvent.objects.filter(action="hand over").exists()


def test_database_move_is_refused_if_the_admin_role_is_lost_before_confirmation(
    ops: Team, ada: Belongings
) -> None:
    move = plan_move([ada.database], ops, by=ada.user)
    teams.set_member(ops, ada.user, "operator", by=None)
    with pytest.raises(Forbidden):
        move.run()


def test_database_move_keeps_a_shared_storage_and_copies_its_private_keys_to_the_team(
    ops: Team, ada: Belongings, call: Call
) -> None:
    crm, key = second_database(ada), encrypt_with_stored_key(ada.storage, ada.user)
    same = {name: getattr(ada.storage, name) for name in ("kind", "folder", "seal_to")}
    known = Storage.objects.create(user=ops.account, name="disk", **same)

    said = call("move_database", "shop-ada", *INTO_OPS, "--yes")

    assert "also get the private keys stored for store-ada" in said.out
    assert (ada.copy.storage, stored_private_keys(ada.copy.storage)) == (known, [key])
    assert BackupJob.objects.get(database=crm).copies.get().storage.user == ada.user


def test_database_move_preview_warns_about_keys_channels_and_config_file_left_behind(
    ops: Team, ada: Belongings
) -> None:
    vault = Storage.objects.create(user=ada.user, name="vault", kind="s3", bucket="vault")
    encrypt_with_stored_key(vault, ada.user)
    set_encryption(ada.storage, [vault.seal_to], by=ada.user)
    NotificationTarget.objects.create(user=ada.user, name="mail", sealed_address=encrypt("a@example.com"))
    Database.objects.update(managed_by="pgbr.toml")
    notes = " ".join(plan_move([ada.database], ops, by=ada.user).describe())
    for part in ("The private key for store-ada", "the team ops has none", "from pgbr.toml"):
        assert part in notes


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://app@/shop?host=/nowhere",
        "postgresql://app@db.test/shop?passfile=/nowhere",
        PLACEHOLDER_URL,
    ],
)
def test_database_with_a_superuser_only_connection_url_cannot_move_to_a_team(
    ops: Team, superuser: User, url: str
) -> None:
    row = Database.objects.create(user=superuser, name="local", sealed_url=encrypt(url))
    with pytest.raises(TransferBlocked, match="would not work for the team ops"):
        plan_move([row], ops, by=superuser).run()


def test_database_whose_storage_uses_the_hosts_aws_credentials_cannot_move_to_a_team(
    ops: Team, superuser: User, belongings_of: MakeBelongings
) -> None:
    owned = belongings_of(superuser)
    owned.database.storage = Storage.objects.create(
        user=superuser, name="role", kind="s3", bucket="role", instance_credentials=True
    )
    owned.database.save()
    with pytest.raises(TransferBlocked, match="this host's AWS credentials"):
        plan_move([owned.database], ops, by=superuser).run()


def test_moving_a_database_to_a_team_leaves_its_pitr_owned_by_the_superuser(
    ops: Team, superuser: User, belongings_of: MakeBelongings
) -> None:
    owned = belongings_of(superuser)
    server = recorded_server(superuser, database=owned.database, storage=owned.storage)
    payload = {"pitr_server_id": str(server.pk), "database_id": str(owned.database.pk)}
    job = QueuedJob.objects.create(user=superuser, queue="restore", payload=payload)
    recovery = RestoreJob.objects.create(id=job.pk, user=superuser, database=owned.database, recovery={})
    move = plan_move([owned.database], ops, by=superuser)
    assert "Point-in-time recovery for pg-main continues" in " ".join(move.describe())

    move.run()

    for row in (server, job, recovery, owned.storage, owned.database):
        row.refresh_from_db()
    assert {server.user, job.user, recovery.user, owned.storage.user} == {superuser}
    assert (server.enabled, server.database, owned.database.user) == (True, owned.database, ops.account)


def test_move_page_moves_databases_to_a_team_and_back_after_typed_confirmation(
    ops: Team, ada: Belongings, bob: User
) -> None:
    crm, url = second_database(ada), reverse("move-database", args=[ada.database.pk])
    assert url in text(ada.client.get(reverse("admin:jobs_database_change", args=[ada.database.pk])))
    assert list(ada.client.get(url).context["places"].values()) == [ops]
    assert ada.client.post(f"{url}?to={bob.pk}", {"word": "bob"}).status_code == 400
    chosen = f"{url}?to={ops.account_id}&also={crm.pk}&also=rubbish"
    assert "The team ops will own" in text(ada.client.get(chosen))
    assert ada.client.post(chosen, {"word": "no"}).status_code == 400
    assert owned_by(ops.account) == {}

    page = ada.client.post(chosen, {"word": "ops", "_account": ada.user.pk}, follow=True)

    assert "You moved crm and shop-ada to the team ops." in text(page)
    assert (page.context["original"].user, owned_by(ada.user)) == (ops.account, {})
    assert browser_in(ops, bob).post(f"{url}?to={bob.pk}", {"word": "bob"}).status_code == 403
    assert ada.client.post(f"{url}?to={ada.user.pk}", {"word": "ada"}, follow=True).status_code == 200
    assert Database.objects.get(user=ada.user) == ada.database


def test_move_database_page_says_so_when_the_user_has_no_eligible_destination(
    ops: Team, bob: User, belongings_of: MakeBelongings
) -> None:
    url = reverse("move-database", args=[belongings_of(bob).database.pk])
    assert "nowhere to move" in text(browser(bob).get(url))


def test_api_moves_a_database_to_a_team_on_confirmation_and_refuses_scoped_tokens(
    ops: Team, ada: Belongings, superuser: User
) -> None:
    api, path = client_for(ada.user), "/databases/shop-ada/move"
    assert refusal(api.post(path, {"team": "nope"})) == (422, "invalid_value", "team")
    assert refusal(api.post(path, {"team": "ops"})) == (422, "confirmation_required", "confirm")
    assert api.post(path, {"team": "ops", "confirm": "shop-ada"}).json()["owner"] == "team:ops"
    assert api.get("/databases/shop-ada").status_code == 404
    back = {"team": None, "confirm": "shop-ada"}
    for member in (ada.user, superuser):
        assert refusal(client_for(teams.acting_in(member, ops)).post(path, back))[0] == 403
    assert refusal(client_for(superuser, databases=[ada.database]).post(path, back))[0] == 403
    assert client_for(superuser).post(path, back).json()["owner"] == "root"


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_encrypted_backup_can_be_restored_after_its_database_moves_to_a_team(
    ops: Team, superuser: User, call: Call, make_target: MakeTarget, start_worker: Any, tmp_path: Path
) -> None:
    disk = Storage.objects.create(user=superuser, name="disk", kind="folder", folder=str(tmp_path / "disk"))
    encrypt_with_stored_key(disk, superuser)
    shop, spare = make_target("shop", DDL, storage=disk), make_target("spare")
    Database.objects.create(user=superuser, name="stays", sealed_url=shop.row.sealed_url, storage=disk)
    wait, as_bob = ("--timeout", "90"), ("--user", "bob", "--team", "ops")
    start_worker("--queue", "backup")
    (old,) = call("enqueue_backup", "shop", "--json", *wait).objects
    assert old["status"] == "completed"
    (unfinished,) = call("enqueue_backup", "shop", "--json").objects

    assert call("move_database", "shop", "spare", "--to-team", "ops", "--yes").code == 0

    start_worker("--queue", "restore")
    for said in (
        call("wait_job", unfinished["id"], *as_bob, *wait),
        call("verify", unfinished["id"], *as_bob),
        call("enqueue_restore", old["id"], "--into", "spare", *as_bob, *wait),
    ):
        assert said.code == 0, said
    assert spare.number("SELECT count(*) FROM orders") == 50
    assert set(BackupJob.objects.values_list("copies__storage__user", flat=True)) == {ops.account_id}
