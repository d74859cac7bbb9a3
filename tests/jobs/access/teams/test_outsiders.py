"""A user who never was a member, or is no longer one, gets nothing from any page, operation or stream."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from django.test import Client

from dashboard.events.hub import Hub
from dashboard.teams.context import ACCOUNT_HEADER
from jobs.access import teams
from jobs.models import CloneRepair
from jobs.models.team import Membership, Team
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, State
from jobs.repair.previews.stored import put_values
from tests.abuse.addresses import addresses
from tests.abuse.responses import SHARED, comparable_response
from tests.abuse.role_requests import OwnedObjects, owned_objects
from tests.dashboard.api.conftest import client_for
from tests.dashboard.api.operations import requests, send, send_and_roll_back
from tests.dashboard.events.conftest import send_job_event, wait_until_processed
from tests.dashboard.events.streams import URL, close_stream, page_token, stream
from tests.dashboard.pages.conftest import Belongings, browser
from tests.jobs.access.teams.conftest import browser_in

pytestmark = pytest.mark.slow

FOR_EACH_OUTSIDER = pytest.mark.parametrize("removed", [False, True], ids=["never a member", "removed"])


@pytest.fixture
def owned(shared: Belongings) -> OwnedObjects:
    return owned_objects(shared)


def outsider(team: Team, person: User, *, removed: bool) -> Client:
    """Return the person's browser. That of a removed admin was in the team when they were removed."""
    if not removed:
        return browser(person)
    teams.set_member(team, person, "admin", by=None)
    client = browser_in(team, person)
    teams.remove_member(team, person, by=None)
    return client


def private_names_and_ids(owned: OwnedObjects) -> list[str]:
    objects = owned.ada
    rows = (objects.database, objects.storage, objects.backup, objects.waiting, owned.schedule, owned.restore)
    return [objects.database.name, objects.storage.name, *(str(row.pk) for row in rows)]


@FOR_EACH_OUTSIDER
def test_non_member_cannot_see_or_change_team_objects_through_any_page(
    ops: Team, owned: OwnedObjects, other_user: User, removed: bool
) -> None:
    client = outsider(ops, other_user, removed=removed)
    everywhere = [each for each in addresses(owned) if each.name not in ("admin:logout", "events")]
    before, members, secrets = owned.state(), list(Membership.objects.values()), private_names_and_ids(owned)
    in_team = {ACCOUNT_HEADER: str(ops.account_id)}  # As sent by a page that is still open.
    assert client.post("/admin/jobs/database/add/").status_code == (403 if removed else 200)
    for address in everywhere:
        if address.name.startswith(SHARED) or address.name == "login-link":
            continue
        client.cookies.pop("messages", None)  # "Not found" messages repeat the ids of earlier requests.
        answers = [
            comparable_response(client.get(address.theirs)),
            comparable_response(client.get(address.theirs, headers=in_team)),
        ]
        if address.names_something:
            answers.append(
                comparable_response(client.post(address.theirs, headers=in_team if removed else {}))
            )
            assert {status for status, _, _ in answers} <= {302, 403, 404, 405}, address
        shown = [each for each in secrets if each not in address.theirs and each in str(answers)]
        assert shown == [], address
    assert (owned.state(), list(Membership.objects.values())) == (before, members)


@FOR_EACH_OUTSIDER
def test_non_member_cannot_access_team_objects_through_any_api_operation(
    ops: Team, owned: OwnedObjects, other_user: User, removed: bool
) -> None:
    objects = owned.ada
    source = OldState(name="shop", start=State(objects.backup))
    preview = RepairOrder(objects.database, "preview", "shop", source).history_row()
    preview.user = objects.user
    preview.save()
    put_values(preview.id, RepairReport([], skipped_kept=1))
    names = {
        "database": objects.database.name, "second": objects.database.name, "storage": objects.storage.name,
        "schedule": owned.schedule.name, "channel": owned.target.name, "team": ops.name,
        "backup": str(objects.backup.pk), "trashed": str(objects.backup.pk),
        "queued": str(objects.waiting.pk), "restore": str(owned.restore.pk),
        "migration": str(owned.migration.pk), "upload": str(owned.upload.pk), "preview": str(preview.pk),
        "clones": str(CloneRepair.objects.create(database_id=objects.database.pk).pk),
    }  # fmt: skip
    personal = client_for(other_user).client
    personal.defaults["HTTP_X_PGBR_ACCOUNT"] = str(ops.account_id)
    if removed:
        teams.set_member(ops, other_user, "admin", by=None)
        former = client_for(teams.acting_in(other_user, ops)).client
        assert former.get(f"/api/v1/databases/{objects.database.name}").status_code == 200
        teams.remove_member(ops, other_user, by=None)
        assert {send(former, name, case, names)[0] for name, case in requests()} == {401}
        assert former.get(URL).status_code == 401
    for name, case in requests():
        status, body = send_and_roll_back(personal, name, case, names)
        if case.kinds:
            assert status in (403, 404, 422) or '"items": []' in body, (name, body)
        else:
            assert [each for each in (*private_names_and_ids(owned), str(ops.pk)) if each in body] == [], name


@FOR_EACH_OUTSIDER
@pytest.mark.django_db(transaction=True)
def test_non_member_receives_no_team_events_from_the_event_stream(
    ops: Team, other_user: User, hub: Hub, removed: bool
) -> None:
    client = outsider(ops, other_user, removed=removed)
    assert client.get(URL, {"_account": ops.account_id}).status_code == 403
    wait_until_processed(hub)
    response, pieces = stream(client, page_token(client))
    send_job_event(ops.account_id)
    wait_until_processed(hub)
    own = send_job_event(other_user.pk)
    piece = next(pieces).decode()
    assert (piece.count("data:"), own.id in piece) == (1, True)
    close_stream(response)
