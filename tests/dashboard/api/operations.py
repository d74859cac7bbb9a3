"""A request for every API operation, with the roles that may send it."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from django.db import transaction
from django.test import Client

from dashboard.api.root import openapi_schema
from tests.abuse.responses import check as check_headers
from tests.dashboard.pages.conftest import PASSWORD

ADMINS = frozenset({"admin"})
OPERATORS = ADMINS | {"operator"}
STARTERS = OPERATORS | {"backup"}
VIEWERS = OPERATORS | {"viewer"}
EVERYBODY = VIEWERS | {"backup"}
NOBODY: frozenset[str] = (
    frozenset()
)  # It needs a superuser, whose requests are in tests/jobs/pitr/test_api.py.
UNREACHABLE = 422  # The request is allowed, and then fails because the server or the dump is not real.
PLACEHOLDER = re.compile(r"<(\w+)>")
Names = dict[str, str]


@dataclass(frozen=True)
class Case:
    """A valid request. `subject` fills the path's parameter, and "<kind>" stands for an object's name or ID.

    `status` is the answer for `roles`. `limited` is the answer for an admin token that is limited to the
    objects' database, if that differs.
    """

    roles: frozenset[str]
    status: int
    subject: str = ""
    body: dict[str, Any] = field(default_factory=dict)
    query: str = ""
    limited: int | None = None

    @property
    def kinds(self) -> list[str]:
        return sorted(set(PLACEHOLDER.findall(f"{self.subject} {json.dumps(self.body)} {self.query}")))


RESTORE = {"backup": "<backup>", "into": "<database>"}


REPAIR = {"database": "<database>", "backup": "<backup>", "options": {"tables": ["orders"]}}


CLONE_REPAIR = {
    "database": "<database>",
    "tables": ["orders"],
    "before_url": "postgresql://a:b@127.0.0.1:1/c",
}


MIGRATION = {"source": "<database>", "target": "<second>"}


CONFIRM = {"confirm": "shop"}


NEW_SCHEDULE = {"name": "new", "database": "<database>", "cron": "@daily"}


CASES: dict[str, list[Case]] = {
    "list_jobs": [Case(EVERYBODY, 200), Case(EVERYBODY, 200, query="database=<database>")],
    "get_job": [Case(EVERYBODY, 200, "<backup>"), Case(EVERYBODY, 200, "<queued>")],
    "cancel_job": [Case(OPERATORS, 200, "<queued>")],
    "rerun_job": [Case(OPERATORS, 202, "<backup>"), Case(OPERATORS, 202, "<restore>", CONFIRM)],
    "undo_job": [Case(OPERATORS, UNREACHABLE, each, CONFIRM) for each in ("<restore>", "<migration>")],
    "redo_job": [Case(OPERATORS, 409, "<restore>", CONFIRM)],
    "drop_previous": [Case(ADMINS, UNREACHABLE, "<restore>", {"confirm": "shop_before"})],
    "switch_over": [Case(ADMINS, 409, "<migration>", CONFIRM, limited=403)],
    "start_backup": [Case(STARTERS, 202, "<database>")],
    "list_backups": [Case(EVERYBODY, 200), Case(EVERYBODY, 200, query="database=<database>")],
    "get_backup": [Case(EVERYBODY, 200, "<backup>"), Case(EVERYBODY, 200, "<queued>")],
    "edit_backup": [
        Case(OPERATORS, 200, "<backup>", {"label": "a"}),
        Case(ADMINS, 200, "<backup>", {"expire_days": 1}),
    ],
    "delete_backup": [Case(ADMINS, 200, "<backup>", query="confirm=recorded")],
    "undelete_backup": [Case(ADMINS, 200, "<trashed>")],
    "pin_backup": [Case(OPERATORS, 200, "<backup>")],
    "unpin_backup": [Case(OPERATORS, 200, "<backup>")],
    "start_drill": [Case(OPERATORS, 202, "<backup>", {"at": "<database>"})],
    "check_restore": [Case(OPERATORS, UNREACHABLE, body=RESTORE)],
    "start_restore": [
        Case(OPERATORS, UNREACHABLE, body=RESTORE),
        Case(OPERATORS, UNREACHABLE, body={"backup": "latest:<database>", "into": "<second>"}),
        Case(OPERATORS, UNREACHABLE, body={"upload": "<upload>", "into": "<database>"}),
    ],
    "start_repair": [Case(OPERATORS, UNREACHABLE, body=REPAIR)],
    "apply_repair": [Case(OPERATORS, 409, "<preview>")],
    "get_repair_samples": [Case(OPERATORS, 200, "<preview>")],
    "list_repair_rows": [Case(OPERATORS, 409, "<preview>")],
    "get_repair_skipped_rows": [Case(OPERATORS, 200, "<preview>")],
    "start_clone_repair": [Case(ADMINS, UNREACHABLE, body=CLONE_REPAIR, limited=403)],
    "get_clone_repair": [Case(OPERATORS, 200, "<clones>")],
    "check_migration": [Case(OPERATORS, UNREACHABLE, body=MIGRATION)],
    "start_migration": [Case(OPERATORS, UNREACHABLE, body=MIGRATION)],
    **{name: [Case(NOBODY, 403)] for name in ("list_pitr_servers", "check_recovery", "start_recovery")},
    **{name: [Case(NOBODY, 403, body={"database": "<database>"})] for name in ("check_pitr", "enable_pitr")},
    **{
        name: [Case(NOBODY, 403, "<database>")]
        for name in (
            "get_pitr_server",
            "update_pitr_server",
            "delete_pitr_server",
            "disable_pitr",
            "list_recovery_points",
            "list_transactions",
            "search_transactions",
            "start_base_backup",
            "start_pitr_drill",
            "resume_incrementals",
        )
    },
    "start_row_history": [Case(NOBODY, 403, body={"database": "<database>", "table": "orders"})],
    "get_row_history": [Case(NOBODY, 403, "<preview>")],
    "get_report": [Case(VIEWERS, 200)],
    "list_teams": [Case(VIEWERS, 200)],
    "get_team": [Case(VIEWERS, 200, "<team>", limited=404)],
    "create_team": [Case(NOBODY, 403, body={"name": "new"})],
    "update_team": [Case(ADMINS, 200, "<team>", {"name": "new"}, limited=404)],
    "delete_team": [Case(NOBODY, 403, "<team>", query="confirm=<team>")],
    "set_member": [Case(ADMINS, 200, "<team>/members/bob", {"role": "operator"}, limited=404)],
    "remove_member": [Case(ADMINS, 200, "<team>/members/bob", limited=404)],
    "move_database": [Case(ADMINS, 200, "<second>", {"team": "<team>", "confirm": "<second>"}, limited=422)],
    "list_databases": [Case(EVERYBODY, 200)],
    "get_database": [Case(VIEWERS, 200, "<database>")],
    "create_database": [
        Case(ADMINS, 201, body={"name": "new", "url": "postgresql://a:b@127.0.0.1/c"}, limited=403)
    ],
    "update_database": [
        Case(ADMINS, 200, "<database>", {"protected": True}),
        Case(ADMINS, 200, "<database>", {"storage": "<storage>"}, limited=403),
    ],
    "delete_database": [Case(ADMINS, 204, "<second>", query="confirm=<second>")],
    "test_database": [Case(OPERATORS, 200, "<database>")],
    "list_storages": [Case(VIEWERS, 200)],
    "get_storage": [Case(VIEWERS, 200, "<storage>", limited=403)],
    "create_storage": [
        Case(
            ADMINS,
            201,
            body={"name": "new", "bucket": "new", "access_key_id": "a", "secret_access_key": "b"},
            limited=403,
        )
    ],
    "update_storage": [Case(ADMINS, 200, "<storage>", {"name": "new"}, limited=403)],
    "delete_storage": [Case(ADMINS, 409, "<storage>", query="confirm=<storage>", limited=403)],
    "declare_lost": [Case(ADMINS, 200, "<storage>", {"confirm": "<storage>"}, limited=403)],
    "undo_lost": [Case(ADMINS, 409, "<storage>", {}, limited=403)],
    "test_storage": [Case(OPERATORS, 200, "<storage>", limited=403)],
    "list_schedules": [Case(VIEWERS, 200)],
    "get_schedule": [Case(VIEWERS, 200, "<schedule>")],
    "create_schedule": [Case(ADMINS, 201, body=NEW_SCHEDULE)],
    "update_schedule": [Case(ADMINS, 200, "<schedule>", {"enabled": False})],
    "delete_schedule": [Case(ADMINS, 204, "<schedule>", query="confirm=<schedule>")],
    "run_schedule": [Case(OPERATORS, 202, "<schedule>")],
    "list_channels": [Case(VIEWERS, 200)],
    "get_channel": [Case(VIEWERS, 200, "<channel>", limited=404)],
    "create_channel": [
        Case(
            ADMINS,
            201,
            body={
                "name": "new",
                "type": "webhook",
                "address": "http://127.0.0.1/",
                "databases": ["<database>"],
            },
            limited=403,
        )
    ],
    "update_channel": [Case(ADMINS, 200, "<channel>", {"enabled": False}, limited=404)],
    "delete_channel": [Case(ADMINS, 204, "<channel>", query="confirm=<channel>", limited=404)],
    "test_channel": [Case(OPERATORS, 200, "<channel>", limited=404)],
}


OPERATIONS = {
    operation["operationId"]: (method.upper(), path)
    for path, methods in openapi_schema()["paths"].items()
    for method, operation in methods.items()
}


def requests() -> Iterator[tuple[str, Case]]:
    return ((name, case) for name in OPERATIONS for case in CASES[name])


def send(client: Client, name: str, case: Case, names: Names) -> tuple[int, str]:
    method, path = OPERATIONS[name]
    url = f"{re.sub(r'{.*}', case.subject, path)}?{case.query}"
    url, body = (PLACEHOLDER.sub(lambda kind: names[kind[1]], text) for text in (url, json.dumps(case.body)))
    response = client.generic(method, url, body, content_type="application/json")
    assert PASSWORD not in response.content.decode(), name
    check_headers(response, name)
    return response.status_code, response.content.decode()


def send_and_roll_back(client: Client, name: str, case: Case, names: Names) -> tuple[int, str]:
    with transaction.atomic():
        answer = send(client, name, case, names)
        transaction.set_rollback(True)
    return answer
