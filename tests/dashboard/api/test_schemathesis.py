"""Generated requests, valid and invalid, cause no server error and get the responses that OpenAPI declares.

Each request is rolled back, so all of them meet the same objects. None can reach the network, start a program
or create a directory outside the test's own. Restores, migrations, undo and redo are therefore always
refused here, and test_restores.py covers their successes.
"""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator
from typing import Any, NoReturn

import psycopg
import pytest
import schemathesis
from django.conf import settings
from django.contrib.auth.models import User
from django.core.handlers.wsgi import WSGIHandler
from django.core.signals import request_finished, request_started
from django.db import close_old_connections, transaction
from hypothesis import given
from hypothesis import strategies as st
from schemathesis import GenerationMode
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from dashboard.api import jobs as job_operations
from dashboard.api.root import openapi_schema
from dashboard.api.waiting import wait_for_job
from jobs.access import teams
from jobs.models import CloneRepair, RestoreJob
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, State
from jobs.repair.previews.stored import put_values
from tests.abuse.role_requests import OwnedObjects, owned_objects
from tests.dashboard.api.conftest import client_for
from tests.dashboard.pages.conftest import MakeBelongings, belongings_of
from tests.fuzz.profile import LONG, examples
from tests.jobs.pitr.recorded import record_drop, recorded_server
from tests.jobs.row_history.recorded import recorded_history, update

__all__ = ["belongings_of"]

pytestmark = pytest.mark.slow

EXAMPLES = 60 if LONG else 15  # For each operation. `make fuzz` multiplies this further.
MODES = (GenerationMode.POSITIVE, GenerationMode.NEGATIVE)
CHECKS: list[Any] = [
    not_a_server_error, status_code_conformance, content_type_conformance, response_schema_conformance,
]  # fmt: skip
OPERATIONS = [(method, path) for path, methods in openapi_schema()["paths"].items() for method in methods]


@pytest.fixture(scope="module")
def schema() -> Any:
    config = schemathesis.Config.from_dict({"generation": {"with-security-parameters": False}})
    return schemathesis.openapi.from_wsgi("/api/v1/openapi.json", WSGIHandler(), config=config)


@pytest.fixture(scope="module", autouse=True)
def connection_stays_open() -> Iterator[None]:
    """Keep the test's transaction across requests, as Django's test client does."""
    for signal in (request_started, request_finished):
        signal.disconnect(close_old_connections)
    yield
    for signal in (request_started, request_finished):
        signal.connect(close_old_connections)


@pytest.fixture
def objects(superuser: User, belongings_of: MakeBelongings) -> OwnedObjects:
    """Return one object of each kind. Their owner is a superuser, to whom no setting is forbidden."""
    made = owned_objects(belongings_of(superuser))
    server = recorded_server(superuser, "pg-main", database=made.ada.database)
    record_drop(server, "orders")
    recorded_history(server, made.ada.database, superuser, [update(1, {"note": "a"}, {"note": None})])
    team = teams.create(superuser.get_username(), by=superuser)  # Both path parameters get the same value.
    teams.set_member(team, superuser, "viewer", by=superuser)
    source = OldState(name="shop", start=State(made.ada.backup))
    preview = RepairOrder(made.ada.database, "preview", "shop", source).history_row()
    preview.user = superuser
    preview.save()
    put_values(preview.id, RepairReport([], skipped_kept=1))
    return made


def isolate(patch: pytest.MonkeyPatch, storage: str) -> None:
    """Make name resolution, new connections, programs and new directories fail, and skip waiting."""

    def failing(kind: type[Exception]) -> Any:
        def fail(*_: Any, **__: Any) -> NoReturn:
            raise kind("blocked by the test")

        return fail

    for name in ("getaddrinfo", "gethostbyname", "gethostbyname_ex"):
        patch.setattr(socket, name, failing(socket.gaierror))
    for name in ("connect", "connect_ex"):
        patch.setattr(socket.socket, name, failing(ConnectionRefusedError))
    # libpq resolves and connects without Python's socket module.
    patch.setattr(psycopg, "connect", failing(psycopg.OperationalError))
    patch.setattr(psycopg.Connection, "connect", failing(psycopg.OperationalError))
    patch.setattr(subprocess.Popen, "_execute_child", failing(PermissionError))
    patch.setattr(job_operations, "wait_for_job", lambda user, job, *_: wait_for_job(user, job, 0))
    mkdir = os.mkdir
    allowed = tuple(os.path.realpath(each) for each in (storage, settings.SCRATCH_FOLDER))

    def guarded_mkdir(path: Any, *args: Any, **kwargs: Any) -> None:
        parent = kwargs.get("dir_fd")
        base = os.getcwd() if parent is None else os.readlink(f"/proc/self/fd/{parent}")
        if not os.path.realpath(os.path.join(base, path)).startswith(allowed):
            raise PermissionError(13, "blocked by the test")
        mkdir(path, *args, **kwargs)

    patch.setattr(os, "mkdir", guarded_mkdir)


def real_targets(objects: OwnedObjects) -> dict[str, list[Any]]:
    """Return the names or ids of existing objects, by the start of a path or by its start and end."""
    ada = objects.ada
    return {
        "databases": [ada.database.name],
        "storages": [ada.storage.name],
        "schedules": [objects.schedule.name],
        "channels": [objects.target.name],
        "backups": [ada.backup.pk],
        "pitr": ["pg-main"],
        "repairs/samples": [RestoreJob.objects.get(mode="preview").pk],
        "repairs/rows": [RestoreJob.objects.get(mode="preview").pk],
        "repairs/skipped-rows": [RestoreJob.objects.get(mode="preview").pk],
        "row-histories": [RestoreJob.objects.get(mode="history").pk],
        "clone-repairs": [CloneRepair.objects.create(database_id=ada.database.pk).pk],
        "teams": [ada.user.get_username()],
        "jobs/cancel": [ada.waiting.pk],
        **{
            f"jobs/{step}": [objects.restore.pk, objects.migration.pk]
            for step in ("undo", "redo", "drop-previous")
        },
        "jobs": [objects.restore.pk, ada.waiting.pk, ada.backup.pk, objects.migration.pk],
    }


def real_values(objects: OwnedObjects, target: Any) -> dict[str, Any]:
    """Return usable values for the fields and parameters that generation almost never gets right."""
    ada = objects.ada
    database = ada.database.name
    return {
        **dict.fromkeys(("database", "source", "target", "into", "at", "server"), database),
        "confirm": {objects.restore.pk: "shop", objects.migration.pk: "shop", ada.backup.pk: database}.get(
            target, str(target)
        ),
        "backup": str(ada.backup.pk),
        "upload": str(objects.upload.pk),
        "storage": ada.storage.name,
        "storages": [ada.storage.name],
        "databases": [database],
        "schedules": [objects.schedule.name],
        "team": ada.user.get_username(),
        "cron": "@daily",
        "timezone": "UTC",
        "cursor": "",
        "address": "https://example.test/hook",
        "url": "postgresql://app:secret@db.example.test/shop",
    }


def valid_body(objects: OwnedObjects, path: str) -> dict[str, Any]:
    """Return a body that the operation which creates something at `path` accepts."""
    values = real_values(objects, None)
    database = values["database"]
    bodies = {
        "databases": {"name": "new", "url": values["url"]},
        "storages": {"name": "new", "bucket": "backups", "access_key_id": "id", "secret_access_key": "key"},
        "schedules": {"name": "new", "database": database, "cron": "@daily"},
        "channels": {"name": "new", "type": "webhook", "address": values["address"]},
        "restores": {"backup": values["backup"], "into": database},
        "pitr": {"database": database},
        "row-histories": {"database": database, "table": "orders"},
        "recoveries": {"server": database, "at": "10 minutes ago", "into": database},
        "migrations": {"source": database, "target": database, "target_name": "copy"},
    }
    return bodies.get(path.removeprefix("/api/v1/").removesuffix("/check"), {})


@pytest.mark.parametrize(("method", "path"), OPERATIONS)
def test_generated_api_requests_cause_no_500_and_get_documented_responses(
    schema: Any, objects: OwnedObjects, method: str, path: str
) -> None:
    operation, statuses = schema[path][method], set()
    headers = client_for(objects.ada.user).headers
    known, parts = real_targets(objects), path.split("/")
    targets = known.get(f"{parts[3]}/{parts[-1]}") or known.get(parts[3], [None])
    base = valid_body(objects, path)
    valid, invalid = (operation.as_strategy(generation_mode=mode) for mode in MODES)

    @examples(EXAMPLES)
    @given(st.one_of(valid, invalid), st.sampled_from(targets), st.integers(0, 5))
    def run(case: Any, target: Any, noise: int) -> None:
        """Send a case. The lower `noise` is, the more of it is replaced with real values."""
        if noise < 5:
            case.path_parameters = dict.fromkeys(case.path_parameters or (), str(target))
        if noise < 4:
            values = real_values(objects, target)
            case.query, case.body = replaced(case.query, values), replaced(case.body, values)
        if noise < 2 and base and isinstance(case.body, dict):
            case.body = base | dict(list(case.body.items())[-1:] if noise else [])
        if noise < 2 and method == "delete":
            case.query = (case.query or {}) | {"confirm": real_values(objects, target)["confirm"]}
        with pytest.MonkeyPatch.context() as patch, transaction.atomic():
            isolate(patch, objects.ada.storage.folder)
            response = case.call(headers=headers)
            transaction.set_rollback(True)
        statuses.add(response.status_code)
        case.validate_response(response, checks=CHECKS)

    run()
    assert statuses - {404}
    if method == "get" or path.endswith(("/backups", "/test", "/run")):
        assert min(statuses) < 300
    assert not statuses & {401, 429}


def replaced(given: Any, values: dict[str, Any]) -> Any:
    if not isinstance(given, dict):
        return given
    return {name: values.get(name, value) for name, value in given.items()}
