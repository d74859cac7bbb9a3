"""The commands that list, add, edit and delete databases, storages, schedules and channels."""

from __future__ import annotations

import json
import sys
import threading
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.utils import timezone

from dashboard.management import secret_input
from dashboard.management.base import Refused
from dashboard.resources.channels import CHANNELS
from dashboard.resources.databases import DATABASES
from dashboard.resources.schedules import SCHEDULES
from dashboard.resources.storages import STORAGES
from jobs.access.secrets import decrypt
from jobs.catalog.storages import default_storage
from jobs.models import ActivityEvent, BackupCopy, BackupJob, Database, NotificationTarget, Storage
from jobs.models.api import ApiToken
from pgbr.postgres.servers.free_port import free_port
from schedules.models import Schedule, ScheduleStorage
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.helpers import Terminal
from tests.schedules.conftest import PUBLIC_KEY

pytestmark = pytest.mark.django_db

BUCKET = ("--bucket", "dumps", "--access-key-id", "AKID", "--secret-file", "-", "--no-check")
NAMES = {"database": "shop", "storage": "nas", "schedule": "nightly", "channel": "ops"}


@pytest.fixture
def objects(superuser: User, shop: str, tmp_path: Path) -> None:
    STORAGES.create({"name": "nas", "type": "local", "directory": str(tmp_path / "nas")}, by=superuser)
    schedule = {"name": "nightly", "database": shop, "cron": "@daily", "keep": {"daily": 7, "weekly": 4}}
    SCHEDULES.create(schedule | {"options": {"no_owner": True}}, by=superuser)
    CHANNELS.create({"name": "ops", "type": "webhook", "address": "https://hooks.test/hunter2"}, by=superuser)


@pytest.fixture
def backups(objects: None) -> list[BackupJob]:
    """Create the schedule's backups of the last three days, newest first."""
    schedule, rows = Schedule.objects.get(), []
    for days in range(3):
        time = timezone.now() - timedelta(days=days)
        row = BackupJob.objects.create(
            user=schedule.user, database=schedule.database, schedule_id=schedule.id, status="completed",
            slot=time, completed_at=time, size=5, storage_key=str(days), sha256="0" * 64,
        )  # fmt: skip
        BackupCopy.objects.create(
            backup=row, storage=default_storage(), storage_key=str(days), state="good", size=5
        )
        rows.append(row)
    return rows


@pytest.mark.parametrize("kind", ["database", "storage", "channel"])
def test_list_command_without_results_suggests_the_add_command(
    call: Call, superuser: User, kind: str
) -> None:
    assert f"{kind} add NAME" in call(f"list_{kind}s").out


@pytest.mark.parametrize("kind", ["database", "storage", "channel"])
def test_list_commands_hide_secrets_and_other_users_objects(
    call: Call, backups: None, other_user: User, kind: str
) -> None:
    table, lines = call(f"list_{kind}s"), call(f"list_{kind}s", "--json")

    assert f"\n{NAMES[kind]} " in table.out
    assert NAMES[kind] in [each["name"] for each in lines.objects]
    assert "hunter2" not in table.out + lines.out
    assert f"\n{NAMES[kind]} " not in call(f"list_{kind}s", "--user", "eve").out


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_add_storage_tests_and_saves_a_bucket_with_a_utf8_or_utf16_secret_file(
    call: Call, s3_storage: Storage, tmp_path: Path, encoding: str
) -> None:
    secret, file = decrypt(s3_storage.sealed_secret, ""), tmp_path / "secret"
    file.write_bytes(f"{secret}\r\n".encode(encoding))

    said = call(
        "add_storage", "offsite", "--endpoint", s3_storage.endpoint, "--bucket", s3_storage.bucket, "--json",
        "--access-key-id", s3_storage.access_key_id, "--secret-file", str(file), "--user", "ada",
    )  # fmt: skip

    assert said.code == 0, said
    assert said.objects[0]["last_test"]["ok"]
    assert decrypt(Storage.objects.get(name="offsite").sealed_secret, "") == secret


def test_a_failed_storage_test_saves_nothing(call: Call, objects: None, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    unusable, events = str(tmp_path / "file" / "below"), ActivityEvent.objects.count()

    for arguments in (("add_storage", "new"), ("edit_storage", "nas")):
        said = call(*arguments, "--directory", unusable)
        assert (said.code, "--no-check" in said.err) == (2, True)

    assert not Storage.objects.filter(folder=unusable).exists()
    assert ActivityEvent.objects.count() == events
    assert call("add_storage", "new", "--directory", unusable, "--no-check").code == 0
    assert "It can store backups" in call("edit_storage", "new", "--directory", str(tmp_path / "good")).out


def test_storage_provider_preset_fills_in_settings_and_edit_storage_unsets_them(
    call: Call, superuser: User
) -> None:
    preset = ("--provider", "scaleway", "--region", "nl-ams", "--prefix", "pg", "--encrypt-to", PUBLIC_KEY)
    assert call("add_storage", "s", *BUCKET, *preset, stdin="\ufeffhunter2\r\n").code == 0
    row = Storage.objects.get(name="s")
    assert (row.endpoint, row.max_parts) == ("https://s3.nl-ams.scw.cloud", 1000)

    said = call(
        "edit_storage",
        "s",
        "--no-check",
        *(f"--unset={name}" for name in ("max-parts", "prefix", "encrypt-to")),
    )

    row.refresh_from_db()
    assert (said.code, row.max_parts, row.prefix, row.seal_to, row.region) == (0, None, "", "", "nl-ams")
    assert decrypt(row.sealed_secret, "") == "hunter2"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("add_storage x", "Pass --directory"),
        ("add_storage x --directory relative", "--directory: Enter an absolute path"),
        ("add_storage x --directory /srv --bucket b", "--bucket applies only to a bucket"),
        ("add_storage x --provider aws --no-check", "--bucket is required"),
        ("add_storage x --provider aws --bucket b --access-key-id k --no-check", "--secret-file PATH"),
        (f"add_storage x --provider wasabi {' '.join(BUCKET)}", "--region: "),
        (f"add_storage x --provider other {' '.join(BUCKET)}", "--endpoint: "),
        (f"add_storage x --provider r2 {' '.join(BUCKET)}", "--endpoint: "),
        (f"add_storage x --provider aws {' '.join(BUCKET)} --max-parts {10**30}", "--max-parts is out of"),
        (f"add_storage x --provider aws {' '.join(BUCKET)} --ca-file -", "Only one of"),
        (
            f"add_storage x --provider aws {' '.join(BUCKET)} --secret hunter2",
            "--secret-file: the file cannot",
        ),
        (f"add_channel {'x' * 101} --address https://hooks.test/", "NAME: "),
        ("add_channel x", "--address-file PATH"),
        ("add_channel x --type webhook --address -", "--address: "),
        ("edit_channel ops --database nosuch", "--database: "),
        ("edit_channel ops --address=", "--address: "),
        ("edit_channel ops --unset address", "--address has no default"),
        ("edit_database shop", "No change was given"),
        ("edit_database shop --url= --no-check", "--url: "),
        ("edit_database shop --url - --no-check", "--url: "),
        ("edit_database shop --ca-file - --no-check", "--ca-file: "),
        ("edit_database shop --time-limit 0", "--time-limit: "),
        ("edit_database shop --bandwidth-limit nan", "--bandwidth-limit: "),
        ("edit_database shop --storage nosuch", "--storage: "),
        ("edit_database shop --rename a\x00b", "--rename: "),
        ("edit_database shop --discovery-include a\udcffb", "--discovery-include: "),
        ("edit_database shop --unset colour", "there is no setting 'colour'"),
        ("edit_schedule nightly --cron 3", "--cron: "),
        (f"edit_schedule nightly --keep-daily {10**30}", "--keep-daily: "),
        ("edit_schedule nightly --keep-daily 3 --unset keep-daily", "Use only one"),
        ("edit_schedule nightly --if-exists", "`--if-exists` requires `--clean`"),
        ("edit_schedule nightly --health-check-start hunter2", "--health-check-start: "),
    ],
    ids=ascii,
)
def test_add_and_edit_commands_name_the_invalid_option_and_change_nothing(
    call: Call, objects: None, line: str, expected: str
) -> None:
    events = ActivityEvent.objects.count()

    said = call(*line.split(), stdin="hunter2\n")

    assert (said.code, said.out, ActivityEvent.objects.count()) == (2, "", events)
    assert expected in said.err
    assert "hunter2" not in said.err


@pytest.mark.parametrize("kind", NAMES)
def test_edit_and_delete_commands_refuse_other_users_objects_and_invalid_names(
    call: Call, objects: None, other_user: User, kind: str
) -> None:
    events = ActivityEvent.objects.count()

    for name, user in ((NAMES[kind], "eve"), ("a\x00\udcff", "root")):
        assert call(f"edit_{kind}", name, "--rename", "x", "--user", user).code == 2
        assert call(f"delete_{kind}", name, "--yes", "--user", user).code == 2

    assert ActivityEvent.objects.count() == events


@pytest.mark.parametrize(
    ("content", "expected"), [(b"\r\n", "empty"), (b"a\nb", "several lines"), (b"\xe9", "UTF-8")]
)
def test_an_unusable_secret_file_is_refused(tmp_path: Path, content: bytes, expected: str) -> None:
    (tmp_path / "secret").write_bytes(content)

    with pytest.raises(Refused, match=f"--secret-file: .*{expected}"):
        secret_input.read_secret(str(tmp_path / "secret"), "--secret-file", "secret")


def test_a_terminal_prompts_for_secrets_and_confirmation(
    objects: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(secret_input, "getpass", lambda _: "https://hooks.test/typed")
    monkeypatch.setattr(sys, "stdin", Terminal("other\ntyped\n"))

    call_command("add_channel", "typed")
    assert (
        CHANNELS.read(NotificationTarget.objects.get(name="typed"))["address"] == "https://hooks.test/typed"
    )
    with pytest.raises(Refused, match="did not match"):
        call_command("delete_channel", "typed")
    call_command("delete_channel", "typed")
    assert not NotificationTarget.objects.filter(name="typed").exists()


def test_database_settings_can_be_set_and_unset(call: Call, objects: None) -> None:
    before = DATABASES.read(Database.objects.get())
    options = [
        "--storage=nas", "--protected", "--time-limit=90", "--bandwidth-limit=2.5", "--concurrency-limit=2",
        "--discovery", "--discovery-include=a*", "--discovery-exclude=b*", "--discovery-schedule=nightly",
        "--sslmode=prefer",
    ]  # fmt: skip

    for option in options:
        assert call("edit_database", "shop", option, "--no-check").code == 0

    row = Database.objects.get()
    assert (row.max_duration, row.bandwidth_limit, row.max_parallel) == (5400, 2_500_000, 2)
    assert (row.watch, row.watch_include, row.watch_exclude, row.protected) == (True, ["a*"], ["b*"], True)
    unset = [f"--unset={option[2:].partition('=')[0]}" for option in [*options, "--ca-file", "--key-file"]]
    assert call("edit_database", "shop", "--no-check", *unset).code == 0
    assert DATABASES.read(Database.objects.get()) == before


def test_edit_database_tests_a_new_url_before_saving_it(
    call: Call, shop: str, url: str, tmp_path: Path
) -> None:
    sealed = Database.objects.get().sealed_url

    said = call(
        "edit_database", shop, "--url", "-", stdin=f"postgresql://u:hunter2@127.0.0.1:{free_port()}/d\n"
    )

    assert (said.code, "--no-check" in said.err, "hunter2" in said.err) == (2, True, False)
    assert Database.objects.get().sealed_url == sealed
    (tmp_path / "url").write_text(f"\ufeff{url}\r\n")
    assert "PostgreSQL" in call("edit_database", shop, "--url-file", str(tmp_path / "url")).out
    assert "PostgreSQL" in call("edit_database", shop, "--url", "-", stdin=f"\ufeff{url}\r\n").out


def test_only_the_given_schedule_settings_change(call: Call, objects: None) -> None:
    row = Schedule.objects.get()
    before = SCHEDULES.read(row)

    said = call("edit_schedule", "nightly", "--keep-daily", "9", "--exclude-table", "logs", "--json")

    assert said.objects == call("list_schedules", "--json").objects
    changed = {"keep": {"daily": 9, "weekly": 4}, "options": {"no_owner": True, "exclude_tables": ["logs"]}}
    assert SCHEDULES.read(Schedule.objects.get()) == before | changed
    assert Schedule.objects.get().next_run_at == row.next_run_at
    assert "It is disabled" in call("edit_schedule", "nightly", "--disable").out
    assert (
        "(Asia/Tokyo). Next run"
        in call("edit_schedule", "nightly", "--enable", "--cron", "CRON_TZ=Asia/Tokyo @daily").out
    )


def test_schedule_settings_can_be_set_and_unset(call: Call, objects: None) -> None:
    before = SCHEDULES.read(Schedule.objects.get())
    options = [
        "--timezone=Asia/Tokyo", "--storage=nas", f"--encrypt-to={PUBLIC_KEY}", "--skip-missed",
        "--skip-overlap", "--keep-bytes=5GB", "--no-keep-tested", "--keep-failed=0", "--drill-every=2",
        "--drill-days=3", "--health-check-failure=https://monitor.test/", "--schema-only", "--format=plain",
        "--rerun-failed=2",
    ]  # fmt: skip

    for option in options:
        old = SCHEDULES.read(Schedule.objects.get())
        assert call("edit_schedule", "nightly", option).code == 0
        assert SCHEDULES.read(Schedule.objects.get()) != old, option

    names = [option[2:].partition("=")[0].removeprefix("no-") for option in options]
    assert call("edit_schedule", "nightly", *(f"--unset={name}" for name in [*names, "give-way"])).code == 0
    turned_off = {"drill_days": 0, "rerun_failed": 0, "keep_tested": False, "give_way": False}
    assert SCHEDULES.read(Schedule.objects.get()) == before | turned_off


def test_edit_schedule_keeps_per_storage_retention_and_warns_about_it(call: Call, objects: None) -> None:
    nas = Storage.objects.get(name="nas")
    ScheduleStorage.objects.create(schedule=Schedule.objects.get(), storage=nas, position=0, keep_last=30)

    said = call(
        "edit_schedule", "nightly", "--storage", default_storage().name, "--storage=nas", "--keep-last=2"
    )

    assert "own retention rules, which still apply: nas" in said.err
    assert ScheduleStorage.objects.get(storage=nas, position=1).keep_last == 30


@pytest.mark.parametrize(("trash_days", "when"), [(7, "after 7 days"), (0, "permanently")])
def test_stricter_retention_needs_confirmation(
    call: Call, backups: list[BackupJob], settings, trash_days: int, when: str
) -> None:
    settings.TRASH_DAYS = trash_days
    arguments = ("edit_schedule", "nightly", "--keep-daily", "2", "--unset", "keep-weekly")

    said = call(*arguments)

    assert (said.code, Schedule.objects.get().keep_daily) == (2, 7)
    assert [str(row.id) in said.err for row in backups] == [False, False, True]
    assert f"deletes 1 existing backup from at least one storage {when}. Pass --yes" in said.err
    assert not BackupCopy.objects.filter(delete_after__isnull=False).exists()
    assert call(*arguments, "--yes", "--json").objects[0]["keep"] == {"daily": 2}
    assert call("edit_schedule", "nightly", "--skip-missed").code == 0


def test_a_webhook_is_added_and_tested(call: Call, superuser: User) -> None:
    statuses, received = [204, 500], []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["type"])
            self.send_response(statuses.pop(0))
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}/hunter2"
        added = call("add_channel", "hook", "--address", "-", "--test", stdin=f"\ufeff{address}\r\n")
        failed = call("edit_channel", "hook", "--test")
        server.shutdown()

    assert (added.code, failed.code, received) == (0, 1, ["test", "test"])
    secret = CHANNELS.read(NotificationTarget.objects.get())["secret"]
    assert f"(shown only once): {secret}" in added.out
    assert secret not in call("edit_channel", "hook", "--disable", "--json").out
    assert "hunter2" not in added.out + added.err + failed.err


def test_channel_settings_can_be_set_and_unset(call: Call, objects: None) -> None:
    before = CHANNELS.read(NotificationTarget.objects.get())

    (said,) = call(
        "edit_channel", "ops", "--event=success", "--schedule=nightly", "--disable", "--json"
    ).objects

    assert (said["events"], said["schedules"], said["enabled"]) == (["success"], ["nightly"], False)
    Schedule.objects.all().delete()
    assert "deleted objects" in call("list_channels").out
    assert call("edit_channel", "ops", "--unset=event", "--unset=schedule", "--enable").code == 0
    assert CHANNELS.read(NotificationTarget.objects.get()) == before


@pytest.mark.parametrize(
    ("model", "kind", "kept"),
    [
        (Database, "database", "its 3 backups"),
        (Storage, "storage", "the directory and all files"),
        (Schedule, "schedule", "its 3 backups"),
        (NotificationTarget, "channel", "all jobs"),
    ],
)
def test_deleting_a_managed_object_needs_confirmation_and_keeps_backups(
    call: Call, backups: None, model, kind: str, kept: str
) -> None:
    rows = model.objects.filter(name=NAMES[kind])
    rows.update(managed_by="pgbr.toml")
    edited = call(f"edit_{kind}", NAMES[kind], "--rename", NAMES[kind])
    assert "pgbr.toml. Applying that file can overwrite" in edited.err

    refused = call(f"delete_{kind}", NAMES[kind])
    assert (refused.code, rows.exists(), f"It keeps {kept}" in refused.err) == (2, True, True)
    said = call(f"delete_{kind}", NAMES[kind], "--yes", "--json")

    assert (said.objects[0]["deleted"], rows.exists()) == (True, False)
    assert "pgbr.toml. Applying that file can add it again" in said.err
    assert BackupCopy.objects.filter(state="good", backup__trashed_at=None).count() == 3


def test_deleting_a_storage_in_use_is_refused_before_asking_for_confirmation(
    call: Call, objects: None
) -> None:
    call("edit_database", "shop", "--storage", "nas")

    said = call("delete_storage", "nas")

    assert (said.code, "1 database" in said.err, "--yes" in said.err) == (2, True, False)


@pytest.mark.parametrize("blank", ["", " ", "# no key"])
def test_blank_encryption_key_is_refused_instead_of_disabling_encryption(
    call: Call, objects: None, blank: str
) -> None:
    options = ("--database", "shop", "--cron", "@daily", "--encrypt-to", blank)

    said = call("add_schedule", "new", *options)

    assert (said.code, "recipient is empty" in said.err, Schedule.objects.count()) == (2, True, 1)
    assert call("edit_schedule", "nightly", "--encrypt-to", blank).code == 2
    assert call("encrypt_storage", "nas", "--key-file", blank).code == 2
    assert call("add_self_backup", "--storage", blank).code == 2


def test_deleting_a_database_names_the_tokens_that_lose_access(call: Call, objects: None) -> None:
    for arguments in (["unlimited"], ["revoked", "--database", "shop"]):
        assert call("create_token", *arguments).code == 0
    ApiToken.objects.filter(name="revoked").update(revoked_at=timezone.now())
    assert "token" not in call("delete_database", "shop").err

    call("create_token", "deploy", "--database", "shop")

    assert "access for 1 API token limited to it (deploy)" in call("delete_database", "shop").err


def test_deleting_the_last_notification_channel_warns_that_no_other_is_enabled(
    call: Call, objects: None
) -> None:
    assert "their history (no other channel is enabled)" in call("delete_channel", "ops").err
