"""The API names fields and requests in its messages, including those that jobs have stored."""

from __future__ import annotations

from io import StringIO
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command

from dashboard.api.messages import REQUESTS, in_api_terms
from dashboard.api.root import openapi_schema
from dashboard.api_errors import API_PREFIX
from jobs.models import RestoreJob
from jobs.services import register
from tests.dashboard.api.conftest import ApiClient, client_for


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("`--as PROD --mode replace`", "`target_name: PROD` and `mode: replace`"),
        ("`--no-dump-large-objects`", "`dump_options.large_objects: false`"),
        ("`pgbr disable_pitr 'a/b c'`", "`POST /api/v1/pitr/servers/a%2Fb%20c/disable`"),
        ("`pgbr enable_pitr shop --storage STORAGE`", "`POST /api/v1/pitr/servers` with `storage`"),
        ("allow unlimited WAL (`--allow-unlimited-wal`).", "allow unlimited WAL (`allow_unlimited_wal`)."),
        ("none yet (see `pgbr database add`).", "none yet (see `POST /api/v1/databases`)."),
        ("`encrypt_storage --key-file PATH --keep`", "`encrypt_storage --key-file PATH --keep`"),
        ("`pgbr runworker`", "`pgbr runworker`"),
    ],
)
def test_options_become_fields_and_commands_become_requests(message: str, expected: str) -> None:
    assert in_api_terms(message) == expected


def test_every_recommended_request_exists_and_has_the_named_fields() -> None:
    schema = openapi_schema()
    paths = {
        path.replace("{name}", "{}").replace("{id}", "{}"): each for path, each in schema["paths"].items()
    }
    for method, path, *fields in map(str.split, REQUESTS.values()):
        operation = paths[API_PREFIX + path][method.lower()]
        if fields:
            body = operation["requestBody"]["content"]["application/json"]["schema"]["$ref"].rpartition("/")[
                2
            ]
            assert set(fields) <= set(schema["components"]["schemas"][body]["properties"])


def test_a_stored_error_and_its_warnings_are_rendered_but_stay_stored_with_flags(
    api: ApiClient, user: User
) -> None:
    stored = 'Use `--no-owner` for "`--clean`". See `python manage.py pitr_status`.'
    shown = 'Use `options.no_owner` for "`--clean`". See `GET /api/v1/pitr/servers`.'
    row = RestoreJob.objects.create(
        user=user, status="failed", error=stored, warnings=[stored], database_name="`--clean`"
    )
    for job in (api.get(f"/jobs/{row.pk}").json(), *api.get("/jobs").json()["items"]):
        assert (job["error"], job["warnings"], job["database"]) == (shown, [shown], "`--clean`")
    row.refresh_from_db()
    assert row.error == stored


def test_a_schedule_error_names_the_fields_of_its_options(api: ApiClient, user: User) -> None:
    database = register(user, "shop", "postgresql://app@127.0.0.1/shop", by=user)
    body = {"name": "nightly", "database": database.name, "cron": "0 2 * * *", "options": {"jobs": 4}}
    error = api.post("/schedules", body).json()["error"]
    assert error["field"] == "options.jobs"
    assert (
        error["message"] == "`options.jobs` requires the directory format. Use `options.format: directory`."
    )


def test_edit_schedule_advises_flags_for_the_same_error(api: ApiClient, user: User) -> None:
    database = register(user, "shop", "postgresql://app@127.0.0.1/shop", by=user)
    api.post("/schedules", {"name": "nightly", "database": database.name, "cron": "0 2 * * *"})
    with pytest.raises(CommandError, match=r"requires the directory format\. Use `--format directory`"):
        call_command("edit_schedule", "nightly", "--jobs", "4", "--user", user.username)
    call_command("edit_schedule", "nightly", "--jobs", "4", "--format", "directory", "--user", user.username)


def test_an_error_repeats_no_rejected_entry_and_advises_no_flag(api: ApiClient, user: User) -> None:
    error = api.post("/databases/shop/backups").json()["error"]
    assert error["message"].endswith("none yet (see `POST /api/v1/databases`).")

    register(user, "shop", "postgresql://app@127.0.0.1/shop", by=user)
    error = api.post("/databases/shop/backups", {"options": {"tables": ["a.b.c.d"]}}).json()["error"]
    assert error["field"] == "options.tables"
    assert error["message"].startswith("`options.tables`: an entry ")


def test_an_ambiguous_name_advises_a_token_of_the_owner(db: None) -> None:
    for name in ("ada", "bob"):
        owner = User.objects.create_user(name)
        register(owner, "shop", "postgresql://app@127.0.0.1/shop", by=owner)
    root = client_for(User.objects.create_superuser("root"))
    error = root.post("/databases/shop/backups").json()["error"]
    assert error["message"] == "Several users have a database named 'shop'. Use a token of its owner."


def test_a_configuration_file_gets_the_same_field_names(db: None, tmp_path: Path) -> None:
    root = User.objects.create_superuser("root")
    register(root, "shop", "postgresql://app@127.0.0.1/shop", by=root)
    file = tmp_path / "pgbr.toml"
    file.write_text('[schedules.nightly]\ndatabase = "shop"\ncron = "0 2 * * *"\noptions = { jobs = 4 }\n')
    printed = StringIO()
    with pytest.raises((CommandError, SystemExit)) as raised:
        call_command("apply_config", str(file), stderr=printed)
    assert "Use `options.format: directory`." in f"{printed.getvalue()} {raised.value}"
