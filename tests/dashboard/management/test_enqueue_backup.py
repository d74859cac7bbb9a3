from __future__ import annotations

import pytest
from django.contrib.auth.models import User

from dashboard.management.base import acting_user
from jobs.catalog.storages import default_storage
from jobs.databases import registration
from jobs.models import ActivityEvent, QueuedJob, Storage
from pgbr.postgres.dump.options import FIELDS
from pgbr.postgres.options import Field
from tests.dashboard.management.conftest import Call


def test_enqueue_backup_queues_a_job_and_prints_it_as_json(call: Call, shop: str, superuser: User) -> None:
    said = call("enqueue_backup", shop, "--format", "directory", "--jobs", "2", "--json")

    (printed,) = said.objects
    job = QueuedJob.objects.get()
    assert printed["id"] == str(job.id)
    assert (printed["queue"], printed["status"], printed["database"]) == ("backup", "pending", "shop")
    assert printed["size"] is None
    assert list(printed) == [
        "id", "queue", "status", "database", "size", "sha256", "storage_key", "error", "created_at",
        "started_at", "completed_at", "failed_statements", "proof", "label", "pinned", "expires_at",
        "kept_name", "undone_at", "recovery", "expired_at", "repair", "source_writes", "switched_at",
        "unfinished", "kind", "target_database", "scope", "selection", "omissions", "warnings", "risks",
    ]  # fmt: skip
    assert job.payload["flags"] == {"format": "directory", "jobs": 2}
    assert job.user == superuser


SAMPLES = {
    "switch": ([], True),
    "either": ([], True),
    "number": (["7"], 7),
    "patterns": (["a*"], ["a*"]),
    "sections": (["data"], ["data"]),
    "text": (["UTF8"], "UTF8"),
    "codec": (["gzip:9"], "gzip:9"),
    "choice": (["directory"], "directory"),
}
# What an option must be accompanied by to make sense.
COMPANIONS = {
    "jobs": ["--format=directory"],
    "if_exists": ["--clean"],
    "on_conflict_do_nothing": ["--inserts"],
    "disable_triggers": ["--data-only"],
}


@pytest.mark.parametrize("field", FIELDS, ids=lambda field: field.name)
def test_enqueue_backup_has_a_flag_for_every_dump_option(call: Call, shop: str, field: Field) -> None:
    words, value = SAMPLES[field.kind]

    said = call("enqueue_backup", shop, f"--{field.option}", *words, *COMPANIONS.get(field.name, []))

    assert said.code == 0, said
    assert QueuedJob.objects.get().payload["flags"][field.name] == value


def test_enqueue_backup_selects_a_storage_by_name(call: Call, shop: str) -> None:
    storage = default_storage()

    assert call("enqueue_backup", shop, "--storage", storage.name).code == 0
    assert QueuedJob.objects.get().payload["storage_id"] == str(storage.id)


def test_enqueue_backup_warns_if_no_worker_is_running(call: Call, shop: str) -> None:
    said = call("enqueue_backup", shop)

    assert said.code == 0
    assert "No worker is running for the backup queue" in said.err


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["nosuch"], "There is no database named 'nosuch'. Available: shop"),
        (["shop", "--if-exists"], "`--if-exists` requires `--clean`"),
        (["shop", "--data-only", "--schema-only"], "cannot be used together"),
        (["shop", "--format=tar", "--compress=zstd:3"], "cannot be used with the tar format"),
        (["shop", "--compress=brotli"], "`--compress` must be none, zstd"),
        (["shop", "--jobs=4"], "requires the directory format"),
        (["shop", "--table", "a.b.c.d"], "`--table`: 'a.b.c.d'"),
        (["shop", "--storage", "attic"], "There is no storage named 'attic'"),
        (["shop", "--user", "nobody"], "no user named 'nobody'"),
        (["shop", "--format=zip"], "invalid choice"),
        (["shop", "--jobs=auto", "--format=plain"], "auto cannot be used with plain"),
        (["shop", "--jobs=many"], "invalid int value"),
        ([], "arguments are required"),
    ],
)
def test_enqueue_backup_with_invalid_arguments_explains_why_and_queues_nothing(
    call: Call, shop: str, arguments: list[str], expected: str
) -> None:
    said = call("enqueue_backup", *arguments)

    assert expected in said.err
    assert not QueuedJob.objects.exists()
    if "invalid" not in expected and "required" not in expected:
        assert said.code == 2


def test_enqueue_backup_reports_all_option_conflicts_together(call: Call, shop: str) -> None:
    said = call("enqueue_backup", shop, "--if-exists", "--jobs=3")

    assert "`--if-exists` requires `--clean`" in said.err
    assert "requires the directory format. Use `--format directory`." in said.err


def test_enqueue_backup_treats_another_users_database_as_unknown(
    call: Call, shop: str, user: User, other_user: User, url: str
) -> None:
    registration.register(user, "private", url, by=user)

    said = call("enqueue_backup", "private", "--user", other_user.username)

    assert said.code == 2
    assert "There is no database named 'private'. Available: none yet" in said.err
    assert not QueuedJob.objects.exists()


def test_enqueue_backup_treats_another_users_storage_as_unknown(
    call: Call, user: User, other_user: User, url: str
) -> None:
    registration.register(user, "mine", url, by=user)
    Storage.objects.create(name="theirs", user=other_user, bucket="b")

    said = call("enqueue_backup", "mine", "--user", user.username, "--storage", "theirs")

    assert said.code == 2
    assert "There is no storage named 'theirs'" in said.err


def test_commands_act_as_the_first_active_superuser_when_there_are_several(
    call: Call, shop: str, superuser: User
) -> None:
    second = User.objects.create_superuser("a-second", password=None)

    assert call("enqueue_backup", shop).code == 0
    assert ActivityEvent.objects.get(action="backup").user == superuser

    User.objects.filter(pk=superuser.pk).update(is_active=False)
    assert acting_user(None) == second


def test_command_without_any_superuser_fails_and_suggests_login_link(call: Call, db: None) -> None:
    said = call("list_jobs")

    assert said.code == 2
    assert "manage.py user login-link" in said.err


def test_usage_error_exits_with_2_and_leaves_stdout_empty(manage: Call) -> None:
    said = manage("enqueue_backup", "shop", "--format", "zip", "--json")

    assert (said.code, said.out) == (2, "")
    assert "--format: invalid choice" in said.err


def test_unknown_database_name_exits_with_2_and_leaves_stdout_empty(manage: Call, superuser: User) -> None:
    said = manage("enqueue_backup", "nosuch", "--json", "--wait")

    assert (said.code, said.out) == (2, "")
    assert "There is no database named 'nosuch'" in said.err
    assert "Traceback" not in said.err
