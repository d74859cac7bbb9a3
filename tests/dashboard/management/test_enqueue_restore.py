from __future__ import annotations

import io
import sys
import uuid
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command

from dashboard.management.arguments import find_backup
from dashboard.management.commands import enqueue_restore
from jobs import services
from jobs.access.secrets import encrypt
from jobs.catalog.uploads.store import delete_upload
from jobs.models import BackupJob, Database, DestructiveNotice, NotificationTarget, QueuedJob, Upload
from pgbr.postgres.options import Field
from pgbr.postgres.restore.options import PRESETS, RESTORE_FIELDS
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.helpers import a_backup
from tests.dashboard.management.targets import DDL, MakeTarget, Terminal
from tests.dashboard.management.targets import dump as dump
from tests.dashboard.management.targets import make_target as make_target

SAMPLES: dict[str, tuple[list[str], Any]] = {
    "switch": ([], True),
    "either": ([], True),
    "number": (["5"], 5),
    "patterns": (["a*"], ["a*"]),
    "sections": (["data"], ["data"]),
    "text": (["admin"], "admin"),
    "choice": (["create"], "create"),
}

# What an option must be accompanied by to make sense.
COMPANIONS = {"if_exists": ["--clean"], "disable_triggers": ["--data-only"]}
DEFAULTS = {"analyze", "exit_on_error"}


def parsed(*arguments: str) -> dict[str, Any]:
    """The flags that the command makes of its arguments."""
    command = enqueue_restore.Command()
    options = command.create_parser("manage.py", "enqueue_restore").parse_args(["--into=x", "id", *arguments])
    return dict(command.choices(vars(options)).flags)


@pytest.mark.parametrize(
    "field", [field for field in RESTORE_FIELDS if field.name not in DEFAULTS], ids=lambda field: field.name
)
def test_enqueue_restore_has_a_flag_for_every_restore_option(field: Field) -> None:
    words, value = SAMPLES[field.kind]

    assert parsed(f"--{field.option}", *words, *COMPANIONS.get(field.name, []))[field.name] == value


def test_default_restore_options_can_be_negated_and_presets_combine_with_flags() -> None:
    assert parsed("--no-analyze", "--no-exit-on-error") == {"analyze": False, "exit_on_error": False}
    assert parsed("--preset=managed", "--keep-days=0") == {**PRESETS["managed"], "keep_days": 0}


def test_enqueue_restore_into_an_empty_database_needs_no_confirmation(
    call: Call, make_target: MakeTarget, dump: Path
) -> None:
    target = make_target("shop")

    said = call("enqueue_restore", "--file", str(dump), "--into", "shop", "--json")

    (printed,) = said.objects
    assert (said.code, printed["queue"], printed["status"], printed["database"]) == (
        0, "restore", "pending", "shop",
    )  # fmt: skip
    payload, upload = QueuedJob.objects.get().payload, Upload.objects.get()
    assert (payload["mode"], payload["target_name"]) == ("empty", target.name)
    assert (payload["upload_id"], upload.name, upload.state) == (str(upload.id), "shop.dump", "good")
    assert upload.user == target.row.user


def test_enqueue_restore_requires_yes_to_replace_a_database_with_data(
    call: Call, make_target: MakeTarget, dump: Path
) -> None:
    target = make_target("shop", DDL)
    restore = ["enqueue_restore", "--file", str(dump), "--into", "shop"]

    refused = call(*restore)
    assert refused.code == 2
    assert f"{target.name} at 127.0.0.1:{target.server.port}" in refused.err
    assert "will be replaced. Pass --yes" in refused.err
    assert not QueuedJob.objects.exists()
    assert not Upload.objects.exists(), "what was stored for nothing is removed again"

    assert call(*restore, "--yes").code == 0
    assert QueuedJob.objects.get().payload["mode"] == "replace"


@pytest.mark.parametrize("right", [True, False])
def test_replacing_restore_on_a_terminal_requires_typing_the_targets_name(
    make_target: MakeTarget, dump: Path, monkeypatch: pytest.MonkeyPatch, right: bool
) -> None:
    target = make_target("shop", DDL)
    monkeypatch.setattr(sys, "stdin", Terminal(f"{target.name if right else 'shop'}\n"))
    asked = io.StringIO()

    with nullcontext() if right else pytest.raises(CommandError, match="Nothing was changed"):
        call_command("enqueue_restore", "--file", dump, "--into", "shop", stdout=io.StringIO(), stderr=asked)

    assert f"1 table) will be replaced. Type {target.name} to confirm" in asked.getvalue()
    assert QueuedJob.objects.exists() is right


def test_queued_restore_can_be_listed_cancelled_and_rerun_with_the_same_payload(
    call: Call, make_target: MakeTarget, dump: Path
) -> None:
    make_target("shop")
    (queued,) = call("enqueue_restore", "--file", str(dump), "--into", "shop", "--no-owner", "--json").objects
    assert [row["id"] for row in call("list_jobs", "--queue=restore", "--json").objects] == [queued["id"]]

    (ended,) = call("cancel_job", queued["id"], "--json").objects
    assert (ended["status"], ended["database"]) == ("cancelled", "shop")

    (again,) = call("rerun_job", queued["id"], "--json").objects
    first, second = (QueuedJob.objects.get(id=row["id"]).payload for row in (queued, again))
    assert (again["status"], second) == ("pending", first)
    assert second["flags"] == {"no_owner": True}


def test_enqueue_restore_as_another_name_selects_the_new_database_mode(
    call: Call, make_target: MakeTarget, dump: Path
) -> None:
    make_target("shop", DDL)

    assert call("enqueue_restore", "--file", str(dump), "--into", "shop", "--as", "shop copy").code == 0

    payload = QueuedJob.objects.get().payload
    assert (payload["mode"], payload["target_name"]) == ("new", "shop copy")


def test_enqueue_restore_check_prints_preflight_results_and_queues_nothing(
    call: Call, make_target: MakeTarget, dump: Path
) -> None:
    target = make_target("shop", DDL)
    restore = ["enqueue_restore", "--file", str(dump), "--into", "shop", "--check"]

    said = call(*restore)
    assert said.code == 0
    assert said.out.startswith(f"replace: {target.name} at 127.0.0.1:{target.server.port} (")
    (printed,) = call(*restore, "--json").objects
    assert (printed["stops"], printed["mode"], printed["target_name"]) == (False, "replace", target.name)
    assert {"level", "title", "detail", "remedy", "risk"} == set(printed["findings"][0])

    stopped = call(*restore, "--mode", "new")
    assert stopped.code == 1
    assert "  stop " in stopped.out
    assert not QueuedJob.objects.exists()
    assert not Upload.objects.exists()


def test_restore_as_new_into_an_existing_database_is_refused_and_suggests_replace(
    call: Call, make_target: MakeTarget, dump: Path
) -> None:
    target = make_target("shop", DDL)

    said = call("enqueue_restore", "--file", str(dump), "--into", "shop", "--mode", "new")

    assert said.code == 2
    assert target.name in said.err
    assert "replace" in said.err
    assert not QueuedJob.objects.exists()
    assert not Upload.objects.exists()


def test_enqueue_restore_into_a_protected_database_is_refused(
    call: Call, make_target: MakeTarget, dump: Path
) -> None:
    make_target("shop", protected=True)

    said = call("enqueue_restore", "--file", str(dump), "--into", "shop")

    assert said.code == 2
    assert "protected" in said.err
    assert not QueuedJob.objects.exists()


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--into", "nosuch"], "There is no database named 'nosuch'"),
        (["--into", "shop", "--if-exists"], "`--if-exists` requires `--clean`"),
        (["--into", "shop", "--data-only", "--schema-only"], "cannot be combined"),
        (["--into", "shop", "--mode", "empty", "--create"], "`--create` does not apply"),
        (["--into", "shop", "--as", "x" * 64], "63"),
        (["--into", "shop", "--mode", "gently"], "invalid choice"),
        ([], "--into"),
    ],
)
def test_enqueue_restore_with_invalid_arguments_explains_why_and_queues_nothing(
    call: Call, make_target: MakeTarget, dump: Path, arguments: list[str], expected: str
) -> None:
    make_target("shop")

    said = call("enqueue_restore", "--file", str(dump), *arguments)

    assert expected in said.err
    assert said.code == 2 or "invalid" in expected or not arguments
    assert not QueuedJob.objects.exists()
    assert not Upload.objects.exists()


def test_enqueue_restore_rejects_a_missing_file_and_a_file_that_is_not_a_dump(
    call: Call, make_target: MakeTarget, tmp_path: Path
) -> None:
    make_target("shop")
    picture = tmp_path / "shop.dump"
    picture.write_bytes(b"\x89PNG\r\n\x1a\n" + bytes(1000))

    said = call("enqueue_restore", "--file", str(picture), "--into", "shop")
    assert (said.code, "PNG" in said.err) == (2, True)
    gone = call("enqueue_restore", "--file", str(tmp_path / "gone"), "--into", "shop")
    assert (gone.code, "No such file" in gone.err) == (2, True)
    assert not Upload.objects.exists()


# Which backup ------------------------------------------------------------------------------------


def test_latest_selects_the_newest_valid_backup_even_after_its_database_is_removed(superuser: User) -> None:
    shop = Database.objects.create(user=superuser, name="shop", sealed_url=encrypt("postgresql://u@h/shop"))
    a_backup(superuser, shop, hours=1)
    newest = a_backup(superuser, shop, hours=2)
    BackupJob.objects.create(user=superuser, database=shop, database_name="shop", status="failed")
    a_backup(superuser, shop, hours=3, state="failed")

    assert find_backup(superuser, "latest:shop") == newest
    assert find_backup(superuser, str(newest.id)) == newest
    Database.objects.filter(id=shop.id).delete()
    assert find_backup(superuser, "latest:shop") == newest, "its backups outlive the database"


def test_finding_another_users_backup_raises_not_found(superuser: User, user: User) -> None:
    theirs = a_backup(superuser, None, hours=1)

    for wanted in (str(theirs.id), "latest:shop", str(uuid.uuid4())):
        with pytest.raises(services.NotFound):
            find_backup(user, wanted)


def test_enqueue_restore_with_an_invalid_backup_id_explains_the_latest_syntax(
    call: Call, make_target: MakeTarget
) -> None:
    make_target("shop")

    said = call("enqueue_restore", "newest", "--into", "shop")

    assert said.code == 2
    assert "latest:NAME" in said.err


def test_removing_the_commands_own_upload_sends_no_alarm(
    call: Call, make_target: MakeTarget, dump: Path, superuser: User
) -> None:
    make_target("shop", DDL)
    secrets = {"sealed_address": encrypt("https://hooks.test/"), "sealed_secret": encrypt("secret")}
    NotificationTarget.objects.create(
        user=superuser, name="ops", channel="webhook", kinds=["destructive"], **secrets
    )
    restore = ["enqueue_restore", "--file", str(dump), "--into", "shop"]

    assert call(*restore, "--check").code == 0
    assert call(*restore, "--mode", "new").code == 2
    assert not Upload.objects.exists()
    assert not DestructiveNotice.objects.exists()

    (queued,) = call(*restore, "--yes", "--json").objects
    call("cancel_job", queued["id"])
    delete_upload(Upload.objects.get(), by=superuser)
    assert "permanently deleted the upload" in DestructiveNotice.objects.get().effects[0]
