"""Send one request, written with the API's field names, as a command, through the pages or to the API.

Each function returns what the interface told the user.
"""

from __future__ import annotations

import html
import io
from typing import Any

from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.test import Client
from django.urls import reverse

from jobs.models import Database, PitrServer
from tests.abuse.pages import Page
from tests.dashboard.api.conftest import client_for
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.forms import Form

Request = dict[str, Any]

# For each API path: the command, and the field that is its positional argument.
COMMANDS = {
    "restores": ("enqueue_restore", "backup"),
    "migrations": ("enqueue_migration", ""),
    "recoveries": ("enqueue_recovery", "server"),
    "databases": ("add_database", "name"),
    "storages": ("add_storage", "name"),
}
FLAGS = {"target_name": "as", "source": "from", "target": "to", "tables": "table", "confirm": "yes"}


def as_command(_user: User, path: str, request: Request) -> str:
    command, positional = COMMANDS[path]
    values = request | request.get("options", {})
    arguments = [values.pop(positional)] if positional else []
    for name, value in values.items():
        flag = f"--{FLAGS.get(name, name).replace('_', '-')}"
        if name == "confirm" or value is True:
            arguments.append(flag)
        elif value is False:
            arguments.append(f"--no-{flag.removeprefix('--')}")
        elif name not in ("options", "type"):
            arguments += [f"{flag}={each}" for each in (value if isinstance(value, list) else [value])]
    output = io.StringIO()
    try:
        call_command(command, *arguments, stdout=output, stderr=output)
    except CommandError as error:
        return str(error)
    return output.getvalue()


def as_api_request(user: User, path: str, request: Request) -> str:
    answer = client_for(user).post(f"/{path}", request).json()
    return str(answer["error"]["message"] if isinstance(answer.get("error"), dict) else answer)


def as_form(user: User, path: str, request: Request) -> str:
    response = FORMS[path](browser(user), request)
    return html.unescape(response.content.decode())


def _restore(client: Client, request: Request) -> Any:
    database = _database_id(request["backup"].removeprefix("latest:"))
    url = client.get(f"/admin/jobs/database/{database}/restore/")["Location"].partition("?")[0]
    return _run_wizard(client, url, request, _target_fields(request, "into"))


def _migration(client: Client, request: Request) -> Any:
    fields = {f"target-{name}": value for name, value in _target_fields(request, "target").items()}
    fields["source-database"] = _database_id(request["source"])
    fields["target-way"] = "staged" if request.get("staged") else "stream"
    return _run_wizard(client, "/admin/jobs/migrationjob/add/", request, fields)


def _run_wizard(client: Client, url: str, request: Request, fields: Request) -> Any:
    first = Form(client.get(url).content.decode())
    checked = client.post(url, first.sent("check", **fields, **_option_fields(request)))
    form = Form(checked.content.decode())
    if ("step", "go") not in form.buttons:
        return checked
    return client.post(url, form.sent("go", word=request.get("confirm", "")))


def _recovery(client: Client, request: Request) -> Any:
    url = reverse("pitr-recover", args=[PitrServer.objects.get(name=request["server"]).pk])
    fields = _last_form(client.get(url)) | _target_fields(request, "into") | _option_fields(request)
    checked = client.post(url, fields | {"at": request["at"], "timezone": "UTC", "step": "check"})
    if checked.status_code != 200 or b'value="go"' not in checked.content:
        return checked
    return client.post(url, _last_form(checked) | {"step": "go", "word": request.get("confirm", "")})


def _database(client: Client, request: Request) -> Any:
    return client.post("/admin/jobs/database/add/", request | {"_save": "Save"})


def _storage(client: Client, request: Request) -> Any:
    url = "/admin/jobs/storage/add/"
    fields = {"name": request["name"], "kind": "folder", "folder": request["directory"]}
    return client.post(url, _last_form(client.get(url)) | fields | {"prefix": request.get("prefix", "")})


def _target_fields(request: Request, connection: str) -> Request:
    database = _database_id(request[connection])
    return {"database": database, "mode": request.get("mode", ""), "name": request.get("target_name", "")}


def _option_fields(request: Request) -> Request:
    options = request.get("options", {})
    return {name: "\n".join(value) if isinstance(value, list) else value for name, value in options.items()}


def _last_form(response: Any) -> Request:
    return dict(Page(response.content.decode()).forms[-1].fields)


def _database_id(name: str) -> str:
    return str(Database.objects.get(name=name).pk)


FORMS = {
    "restores": _restore,
    "migrations": _migration,
    "recoveries": _recovery,
    "databases": _database,
    "storages": _storage,
}
