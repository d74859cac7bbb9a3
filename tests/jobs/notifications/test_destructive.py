"""The `destructive` event, judged by what a real HTTP receiver gets."""

from __future__ import annotations

import base64
import hmac
import json
from dataclasses import replace

import pytest
from cryptography.fernet import Fernet
from django.db import transaction
from django.db.models.functions import Now
from django.test import Client
from django.utils import timezone

from dashboard.pages.users.views import delete_account
from dashboard.resources.channels import CHANNELS
from dashboard.resources.databases import DATABASES
from dashboard.teams import moving
from jobs.access import teams, tokens
from jobs.access.secrets import decrypt, encrypt, reencrypt_all
from jobs.catalog import trash
from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import default_storage
from jobs.history.bulk_delete import DeletionSelection, delete_selection
from jobs.history.wipe import delete_account_data
from jobs.lost_storages import declare_lost
from jobs.models import ActivityEvent, BackupJob, Database, DestructiveNotice, PitrServer, Storage
from jobs.notifications import outbox
from jobs.notifications.message import new_secret
from jobs.pitr.setup.enable import PitrSettings, change_settings
from schedules import services
from schedules.retention import Policy
from schedules.spec import Target
from tests.dashboard.api.conftest import ApiClient
from tests.dashboard.config.conftest import NIGHTLY, SHOP, apply, call
from tests.jobs.catalog.conftest import _own_folder, finished_backup
from tests.schedules.conftest import PUBLIC_KEY, bucket

__all__ = ["_own_folder", "apply", "bucket", "call", "finished_backup"]

pytestmark = pytest.mark.django_db(transaction=True)

OLD_DEFAULTS = ["failed", "shrunk", "overdue", "recovered", "no_worker", "storage"]


@pytest.fixture
def received(sink):
    """Return a function that delivers what is due, and returns the new messages as (channel, effects)."""

    def receive():
        sink.calls.clear()
        while outbox.send_due():
            pass
        found = []
        for called in sink.calls:
            body = json.loads(called.body)
            assert body["type"] == "destructive"
            effects = [line.removeprefix("- ") for line in body["data"]["detail"].splitlines()[1:]]
            found.append((called.path[1:], effects))
        return sorted(found)

    return receive


def browser(user):
    client = Client()
    client.force_login(user)
    return client


def is_signed(called, secret):
    signed = f"{called.headers['webhook-id']}.{called.headers['webhook-timestamp']}.{called.body}"
    digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), signed.encode(), "sha256")
    return called.headers["webhook-signature"] == f"v1,{base64.b64encode(digest).decode()}"


def test_only_permanent_deletions_by_users_are_sent(user, make_target, finished_backup, received, settings):
    make_target()
    expected = [("ops", ["permanently deleted a backup of 'shop'"])]
    trash.move_to_trash(finished_backup(), by=user)
    assert received() == []
    trash.delete_permanently(finished_backup(), by=user)
    assert received() == expected
    settings.TRASH_DAYS = 0
    assert trash.delete_expired() == 1
    assert received() == []
    trash.move_to_trash(finished_backup(), by=user)
    assert received() == expected


def test_bulk_deletion_tells_each_channel_once_what_it_may_know(
    user, superuser, other_user, database, make_target, finished_backup, received
):
    blog = Database.objects.create(user=user, name="blog", sealed_url=database.sealed_url)
    BackupJob.objects.filter(pk=finished_backup().pk).update(database=blog, database_name="blog")
    finished_backup(), finished_backup()
    make_target("all"), make_target("blog", chosen=[blog.pk])
    make_target("old", kinds=OLD_DEFAULTS), make_target("off", enabled=False)
    make_target("eve", user=other_user), make_target("root", user=superuser)
    delete_selection(DeletionSelection(backups=BackupJob.objects.all()), by=superuser, for_good=True)
    one, two = "permanently deleted 1 backup of 'blog'", "permanently deleted 2 backups of 'shop'"
    assert [(name, sorted(lines)) for name, lines in received()] == [("all", [one, two]), ("blog", [one])]


def test_only_an_earlier_expiry_is_sent(user, make_target, finished_backup, received):
    make_target()
    backup = finished_backup(completed_at=timezone.now())
    for days, count in ((30, 1), (60, 0), (1, 1), (None, 0)):
        trash.edit_backup(backup, {"expire_days": days}, by=user)
        assert len(received()) == count


def test_edits_of_a_schedule(user, make_schedule, bucket, make_target, received):
    schedule, local = make_schedule(keep_last=5), default_storage()
    make_target()
    name = "the schedule 'nightly'"
    stricter = (Target(local), Target(bucket, Policy(keep_last=1)))
    for changes, effect in [
        ({"policy": Policy(keep_last=9), "storages": (Target(local), Target(bucket))}, None),
        (
            {"policy": Policy(keep_last=2)},
            f"shortened the retention of {name} from keep_last=9 to keep_last=2",
        ),
        (
            {"storages": stricter},
            f"shortened the retention of {name} in the storage 'bucket' from keep_last=2 to keep_last=1",
        ),
        ({"storages": ()}, f"removed the storage 'bucket' from {name}"),
        ({"seal_to": PUBLIC_KEY}, f"changed the encryption recipients of {name}"),
        ({"enabled": False}, f"disabled {name}"),
    ]:
        schedule = services.update(schedule, replace(services.plan_of(schedule), **changes), by=user)
        assert received() == ([("ops", [effect])] if effect else [])


def test_bulk_action_on_a_page_is_one_message(user, make_schedule, make_target, received):
    ids = [make_schedule(name).pk for name in "ab"]
    make_target()
    browser(user).post("/admin/schedules/schedule/", {"action": "disable", "_selected_action": ids})
    assert received() == [("ops", ["disabled the schedule 'a'", "disabled the schedule 'b'"])]


def test_database_and_its_schedules(user, database, bucket, make_schedule, make_target, received):
    make_target(chosen=[make_schedule().pk])
    DATABASES.update(database, {"storage": bucket.name}, by=user)
    assert received() == [("ops", ["changed the storage that schedules of the database 'shop' write to"])]
    DATABASES.delete(database, by=user)
    assert received() == [("ops", ["removed the database 'shop' with all its schedules"])]


def test_storages(user, superuser, bucket, make_target, received):
    make_target(), make_target("root", user=superuser)
    set_encryption(bucket, [PUBLIC_KEY], by=user)
    set_encryption(bucket, [PUBLIC_KEY], by=user)
    assert received() == [("ops", ["changed the encryption recipients of the storage 'bucket'"])]
    second = Storage.objects.create(user=user, name="second", bucket="c")
    shared = default_storage()
    declare_lost([bucket, second, shared], by=superuser)
    assert received() == [
        ("ops", ["declared the storage 'bucket' lost", "declared the storage 'second' lost"]),
        ("root", [f"declared the storage {shared.name!r} lost"]),
    ]


def test_recovery_data_is_reported_to_superusers(superuser, make_target, received, call):
    server = PitrServer.objects.create(
        user=superuser, name="main", storage=default_storage(), folder="pitr/main/", keep_days=7,
        enabled=True, slot_name="unused", slot_exists=False,
    )  # fmt: skip
    make_target(), make_target("root", user=superuser)
    change_settings(server, replace(PitrSettings.of(server), keep_days=1), by=superuser, connect=False)
    assert received() == [("root", ["shortened the recovery window of 'main' from 7 to 1 day"])]
    call("disable_pitr", "main", "--delete-data", "--yes")
    effects = ["disabled point-in-time recovery of 'main'", "deleted the base backups and WAL of 'main'"]
    assert received() == [("root", effects)]


def test_old_address_gets_the_change_with_the_old_secret(user, sink, make_target, received):
    target = make_target()
    secret, replacement = decrypt(target.sealed_secret, ""), new_secret()
    CHANNELS.update(target, {"address": f"{sink.url}/hidden", "secret": replacement}, by=user)
    assert received() == [("ops", ["changed the address and secret of the notification channel 'ops'"])]
    assert is_signed(sink.calls[0], secret)
    assert "hidden" not in sink.calls[0].body
    assert "whsec_" not in sink.calls[0].body
    CHANNELS.update(target, {"events": ["failed"], "enabled": False}, by=user)
    effects = [
        "disabled the notification channel 'ops'",
        "changed the events of the notification channel 'ops'",
    ]
    assert received() == [("hidden", effects)]


def test_channel_pages(user, sink, make_target, received):
    page, client = f"/admin/jobs/notificationtarget/{make_target(kinds=['destructive']).pk}", browser(user)
    form = {"name": "ops", "channel": "webhook", "enabled": "on", "kinds": ["destructive"]}
    client.post(f"{page}/change/", form | {"address": f"{sink.url}/ops"})
    assert received() == []
    client.post(f"{page}/change/", form | {"address": f"{sink.url}/new"})
    assert received() == [("ops", ["changed the address of the notification channel 'ops'"])]
    assert client.get(json.loads(sink.calls[0].body)["data"]["url"]).status_code == 200
    assert "ada changed the address" in client.get(f"{page}/change/").content.decode()
    client.post(f"{page}/delete/")
    assert received() == [("new", ["removed the notification channel 'ops'"])]


def test_message_survives_the_account_a_failure_and_key_rotation(
    user, superuser, sink, make_schedule, make_target, received, settings
):
    secret = decrypt(make_target().sealed_secret, "")
    services.delete(make_schedule(), by=user)
    sink.answers["/ops"] = [500]
    received()
    assert CHANNELS.describe(CHANNELS.find(user, "ops"))["state"] == "failing"
    delete_account_data(user)
    delete_account(user, None, by=superuser)
    ActivityEvent.objects.all().delete()
    outbox.purge_old()
    assert sink.url not in str(list(DestructiveNotice.objects.values()))
    new_key = Fernet.generate_key().decode()
    settings.ENCRYPTION_KEYS = [new_key, *settings.ENCRYPTION_KEYS]
    reencrypt_all()
    settings.ENCRYPTION_KEYS = [new_key]
    DestructiveNotice.objects.filter(attempts=1).update(next_attempt_at=Now())
    assert received() == [
        ("ops", ["deleted all data of the account 'ada', with its backups and notification channels"]),
        ("ops", ["deleted the schedule 'nightly'"]),
    ]
    assert all(is_signed(called, secret) for called in sink.calls)
    assert set(DestructiveNotice.objects.values_list("sealed_address", "sealed_secret")) == {("", "")}
    assert outbox.purge_old() == 2


def test_silencing_a_user_is_reported(user, other_user, superuser, database, make_target, received):
    make_target(), make_target("eve", user=other_user), make_target("root", user=superuser)
    delete_account(user, superuser, by=superuser)
    deleted = "deleted the user 'ada' with their notification channels"
    assert received() == [
        ("ops", ["transferred the database 'shop' to another owner", deleted]),
        ("root", [deleted]),
    ]
    browser(superuser).post(f"/admin/auth/user/{other_user.pk}/change/", {"username": "eve", "role": "admin"})
    effects = ["deactivated the user 'eve', which silences their channels"]
    assert received() == [("eve", effects), ("root", effects)]


def test_member_token_and_team_are_named(user, superuser, sink, make_target, received):
    team = teams.create("Shop", by=superuser)
    teams.set_member(team, user, "admin", by=superuser)
    member = teams.acting_in(user, team)
    make_target("team", user=team.account), make_target("spare", user=team.account), make_target("personal")
    _, secret = tokens.create(member, "ci", role="admin", by=member)
    assert ApiClient(secret).patch("/channels/spare", {"enabled": False}).status_code == 200
    assert [name for name, _ in received()] == ["spare", "team"]
    data = json.loads(sink.calls[0].body)["data"]
    assert (data["user"], data["token"], data["team"]) == ("ada", "ci", "Shop")
    assert data["title"] == "ada disabled the notification channel 'spare'"
    assert data["detail"].startswith("The user ada, using the API token 'ci', in the team 'Shop':")
    moving.delete_team(team, None, by=superuser)
    assert received() == [("team", ["deleted the team 'Shop' with its notification channels"])]


def test_rolled_back_action_sends_nothing(user, make_schedule, make_target, received):
    make_target()
    with transaction.atomic():
        services.delete(make_schedule(), by=user)
        transaction.set_rollback(True)
    assert received() == []


def test_one_apply_config_is_one_message_to_the_old_address(superuser, sink, apply, received, monkeypatch):
    channel = '[channels.ops]\ntype = "webhook"\naddress = { env = "HOOK" }\n'
    monkeypatch.setenv("HOOK", f"{sink.url}/old")
    apply(SHOP + NIGHTLY + channel)
    assert received() == []
    monkeypatch.setenv("HOOK", f"{sink.url}/new")
    apply(SHOP + channel, "--prune", "--dry-run")
    assert received() == []
    apply(SHOP + channel, "--prune")
    effects = ["changed the address of the notification channel 'ops'", "deleted the schedule 'nightly'"]
    assert received() == [("old", effects)]


def test_file_that_omits_the_events_subscribes_to_all_alarms(
    superuser, sink, apply, make_target, monkeypatch
):
    monkeypatch.setenv("HOOK", f"{sink.url}/ops")
    target = make_target(user=superuser, kinds=OLD_DEFAULTS, sealed_address=encrypt(f"{sink.url}/ops"))
    channel = '[channels.ops]\ntype = "webhook"\naddress = { env = "HOOK" }\n'
    for events in ([], OLD_DEFAULTS, [*OLD_DEFAULTS, "destructive"]):
        apply(channel + (f"events = {json.dumps(events)}\n" if events else ""))
        target.refresh_from_db()
        assert (target.managed_by, target.kinds) == (
            "pgbr.toml",
            events or [*OLD_DEFAULTS, "destructive", "mass_change"],
        )
