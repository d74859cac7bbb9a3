"""Restores, migrations, their pre-flight checks, undo and re-run through the API."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection

from dashboard.api.job_actions import UndoableJob
from dashboard.api.messages import in_api_terms
from dashboard.api.restores import Check
from jobs import services
from jobs.access.secrets import decrypt
from jobs.catalog.uploads.store import receive_upload
from jobs.models import ActivityEvent, MigrationJob, QueuedJob
from jobs.runtime.request_limits import MAX_PER_USER, inspection_limit
from pgbr.crypto import age
from tests import servers
from tests.dashboard.api.conftest import ApiClient, client_for, refusal
from tests.dashboard.management.targets import DDL, MakeTarget
from tests.dashboard.management.targets import dump as dump
from tests.dashboard.management.targets import make_target as make_target
from tests.jobs.restore.conftest import Restores, completed
from tests.jobs.restore.conftest import backups as backups
from tests.jobs.restore.conftest import restores as restores
from tests.jobs.restore.conftest import tool_folders as tool_folders

COUNT = "SELECT count(*) FROM orders"
UNCONFIRMED = (422, "confirmation_required", "confirm")
NOBODY = "00000000-0000-4000-8000-000000000000"
Upload = Callable[[bytes], str]


@pytest.fixture
def root(superuser: User) -> ApiClient:
    return client_for(superuser)


@pytest.fixture
def upload(superuser: User) -> Upload:
    return lambda content: str(receive_upload(superuser, "shop.dump", iter([content]), len(content)).pk)


def test_a_database_is_replaced_and_the_restore_is_undone(
    restores: Restores, root: ApiClient, superuser: User, make_target: MakeTarget
) -> None:
    shop = make_target("shop", DDL)
    restores.backups.user = superuser
    full = restores.backups.of(shop.row, {})
    partial = restores.backups.of(shop.row, {"schema_only": True})
    shop.run("DELETE FROM orders WHERE n > 7; CREATE TABLE notes AS SELECT 1")

    unsafe = root.post("/restores", {"backup": str(partial.pk), "into": "shop", "confirm": shop.name})
    assert refusal(unsafe) == (409, "preflight_failed", None)
    assert "`mode: new` and `target_name`" in unsafe.json()["error"]["message"]

    body = {"backup": "latest:shop", "into": "shop"}
    unconfirmed = root.post("/restores", body | {"confirm": "shop"})
    assert refusal(unconfirmed) == UNCONFIRMED
    assert "will be replaced" in unconfirmed.json()["error"]["message"]
    assert "public.notes" in unconfirmed.json()["error"]["message"]

    body["confirm"] = shop.name
    started = root.post("/restores", body, idempotency_key="deploy-7")
    assert started.status_code == 202, started.content
    job = started.json()
    assert "Skipped a newer partial backup" in job["warnings"][0]
    row = completed(restores.finish(job["id"]))
    assert (row.backup, row.mode, shop.number(COUNT)) == (full, "replace", 50)
    assert root.post("/restores", body, idempotency_key="deploy-7").json()["id"] == job["id"]

    path, confirm = f"/jobs/{job['id']}", {"confirm": shop.name}
    for action in ("undo", "redo", "rerun", "drop-previous"):
        assert refusal(root.post(f"{path}/{action}", {"confirm": "shop"})) == UNCONFIRMED
    assert root.post(f"{path}/undo", confirm).json()["undone_at"]
    undone = root.get(path).json()
    assert undone["undone_at"]
    assert undone["kept_name"] in shop.databases()
    assert shop.number(COUNT) == 7
    assert refusal(root.post(f"{path}/undo", confirm)) == (409, "conflict", None)
    redone = root.post(f"{path}/redo", confirm).json()
    assert UndoableJob.model_validate(redone, strict=True).model_dump() == redone
    assert (redone["undone_at"], shop.number(COUNT)) == (None, 50)
    assert root.post(f"{path}/drop-previous", {"confirm": redone["kept_name"]}).json()["kept_name"] is None
    assert shop.databases() == [shop.name]
    assert root.post(f"{path}/rerun", confirm).status_code == 202
    assert ActivityEvent.objects.get(action="undo").token_name


def test_api_restore_check_reports_findings_and_queues_nothing(
    root: ApiClient, make_target: MakeTarget, upload: Upload, dump: Path
) -> None:
    shop = make_target("shop", f"{DDL}; CREATE TABLE notes AS SELECT 1")
    found = root.post(
        "/restores/check", {"upload": upload(dump.read_bytes()), "into": "shop", "mode": "replace"}
    )
    assert found.status_code == 200, found.content
    expected = {
        "stops": False,
        "mode": "replace",
        "target_name": shop.name,
        "tables_removed": ["public.notes"],
    }
    assert expected.items() <= found.json().items()
    assert Check.model_validate(found.json(), strict=True).model_dump() == found.json()
    assert not QueuedJob.objects.exists()


def test_api_refuses_a_restore_into_a_protected_database(
    root: ApiClient, make_target: MakeTarget, upload: Upload, dump: Path
) -> None:
    shop = make_target("shop", protected=True)
    answer = root.post(
        "/restores", {"upload": upload(dump.read_bytes()), "into": "shop", "confirm": shop.name}
    )
    assert refusal(answer) == (409, "preflight_failed", None)
    assert "is protected" in answer.json()["error"]["message"]
    assert not QueuedJob.objects.exists()


def test_an_encrypted_upload_needs_its_key_and_options_reach_the_job(
    root: ApiClient, make_target: MakeTarget, upload: Upload, dump: Path
) -> None:
    shop, key = make_target("shop"), age.generate_key()
    body = {
        "upload": upload(age.encrypt_bytes(dump.read_bytes(), [age.public_key(key)])),
        "into": "shop",
        "target_name": f"{shop.name} 2",
        "preset": "other",
        "options": {"no_privileges": False, "jobs": 2},
    }
    for given in (None, key[:-1]):
        answer = root.post("/restores", body | {"private_key": given})
        assert refusal(answer) == (422, "invalid_value", "private_key")
        assert key[:-1] not in answer.content.decode()
    answer = root.post("/restores", body | {"private_key": key})
    assert answer.status_code == 202, answer.content
    assert key not in answer.content.decode()
    job = QueuedJob.objects.get()
    assert (job.payload["mode"], job.payload["flags"]) == ("new", {"no_owner": True, "jobs": 2})
    assert decrypt(job.sealed_key, "key") == key


def test_invalid_api_restore_and_migration_requests_name_the_field(
    root: ApiClient, make_target: MakeTarget, upload: Upload
) -> None:
    url = make_target("shop").server.url("shop", servers.RESTORER)
    restore = {"upload": upload(b"CREATE TABLE t (n int);"), "into": "shop"}
    migration = {"source": "shop", "target": "shop"}
    cases: list[tuple[str, dict[str, Any], str]] = [
        ("/restores", {"into": "shop"}, "backup"),
        ("/restores", {"into": "shop", "backup": "yesterday"}, "backup"),
        ("/restores", {"into": "shop", "backup": NOBODY}, "backup"),
        ("/restores", {"into": "shop", "backup": "latest:shop"}, "backup"),
        ("/restores", restore | {"backup": NOBODY}, "upload"),
        ("/restores", restore | {"upload": NOBODY}, "upload"),
        ("/restores", restore | {"into": "other"}, "into"),
        ("/restores", restore | {"mode": "drill"}, "mode"),
        ("/restores", restore | {"target_name": ""}, "target_name"),
        ("/restores", restore | {"target_name": "x" * 64}, "target_name"),
        ("/restores", restore | {"options": {"jobs": 10**30}}, "options.jobs"),
        ("/restores", restore | {"options": {"table": ["a"]}}, "options.table"),
        ("/migrations", {"source": "shop"}, "target"),
        ("/migrations", migration | {"source": url}, "source"),
        ("/migrations", {"source": "shop", "target_url": "mysql://a:hunter2@127.0.0.1/b"}, "target_url"),
        ("/migrations", migration | {"dump_options": {"tables": 1}}, "dump_options.tables"),
        ("/migrations", migration | {"options": {"as_table": "a"}}, "options.as_table"),
    ]
    for path, body, field in cases:
        answer = root.post(path, body)
        assert refusal(answer)[::2] == (422, field), body
        assert [text for text in ("--", url, "hunter2") if text in answer.json()["error"]["message"]] == []
    assert not QueuedJob.objects.exists()


def test_api_pre_flight_checks_share_the_forms_per_user_concurrency_limit(
    root: ApiClient, superuser: User, make_target: MakeTarget, upload: Upload
) -> None:
    make_target("shop")
    restore = {"upload": upload(b"CREATE TABLE t (n int);"), "into": "shop"}
    with ExitStack() as stack:
        for _ in range(MAX_PER_USER):
            stack.enter_context(inspection_limit.acquire(superuser))
        for path, body in (("/restores", restore), ("/migrations", {"source": "shop", "target": "shop"})):
            assert refusal(root.post(path, body))[:2] == (429, "too_many_requests")
            assert refusal(root.post(f"{path}/check", body))[:2] == (429, "too_many_requests")


@pytest.mark.django_db(transaction=True)
def test_a_migration_is_checked_once_and_outside_a_transaction(
    root: ApiClient, make_target: MakeTarget, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_target("shop", DDL)
    copy = make_target("copy", DDL)
    in_transaction, check = [], services.check_migration

    def watched(*arguments: Any, **named: Any) -> Any:
        in_transaction.append(connection.in_atomic_block)
        return check(*arguments, **named)

    monkeypatch.setattr("jobs.requests.approval.check_migration", watched)
    url = copy.server.url(copy.name, servers.RESTORER)
    body = {"source": "shop", "target_url": url, "staged": True, "dump_options": {"jobs": 2}}
    assert refusal(root.post("/migrations", body, idempotency_key="k")) == UNCONFIRMED
    first, again = (
        root.post("/migrations", body | {"confirm": copy.name}, idempotency_key="k") for _ in "12"
    )
    assert (first.status_code, again.status_code) == (202, 202)
    assert in_transaction == [False, False]
    row = MigrationJob.objects.get()
    assert first.json()["id"] == again.json()["id"] == str(row.pk)
    assert (row.mode, row.flags["staged"], row.flags["dump"]) == ("replace", True, {"jobs": 2})
    assert url not in first.content.decode()


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("Use `--mode existing --data-only`.", "Use `mode: existing` and `options.data_only`."),
        ("Use `--table PATTERN` or `--key-file`.", "Use `options.tables` or `private_key`."),
        ("Use `--dump-exclude-table`.", "Use `dump_options.exclude_tables`."),
        ("Use `--no-analyze` or `--no-owner`.", "Use `options.analyze: false` or `options.no_owner`."),
    ],
)
def test_api_error_advice_names_json_fields_instead_of_command_line_flags(
    message: str, expected: str
) -> None:
    assert in_api_terms(message) == expected
