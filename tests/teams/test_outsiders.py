"""A user who never was a member, or is no longer one, gets nothing from any page, operation or stream."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from django.test import Client

from dashboard.events.hub import Hub
from dashboard.teams.context import ACCOUNT_HEADER
from jobs import teams
from jobs.models.team import Membership, Team
from tests.abuse.acting import House, house
from tests.abuse.addresses import addresses
from tests.abuse.test_web_strangers import SHARED, told
from tests.admin.conftest import Belongings, browser
from tests.api.conftest import client_for
from tests.api.test_access import requests, send, send_and_roll_back
from tests.dashboard.events.conftest import quiet, tell
from tests.dashboard.events.test_events import URL, leave, seen_by, stream
from tests.teams.conftest import browser_in

pytestmark = pytest.mark.slow

BOTH = pytest.mark.parametrize("removed", [False, True], ids=["never a member", "removed"])


@pytest.fixture
def owned(shared: Belongings) -> House:
    return house(shared)


def outsider(team: Team, person: User, *, removed: bool) -> Client:
    """Return the person's browser. That of a removed admin was in the team when they were removed."""
    if not removed:
        return browser(person)
    teams.set_member(team, person, "admin", by=None)
    client = browser_in(team, person)
    teams.remove_member(team, person, by=None)
    return client


def telltales(owned: House) -> list[str]:
    objects = owned.ada
    rows = (objects.database, objects.storage, objects.backup, objects.waiting, owned.schedule, owned.restore)
    return [objects.database.name, objects.storage.name, *(str(row.pk) for row in rows)]


@BOTH
def test_no_page(ops: Team, owned: House, other_user: User, removed: bool) -> None:
    client = outsider(ops, other_user, removed=removed)
    everywhere = [each for each in addresses(owned) if each.name not in ("admin:logout", "events")]
    before, members, secrets = owned.state(), list(Membership.objects.values()), telltales(owned)
    in_team = {ACCOUNT_HEADER: str(ops.account_id)}  # As sent by a page that is still open.
    assert client.post("/admin/jobs/database/add/").status_code == (403 if removed else 200)
    for address in everywhere:
        if address.name.startswith(SHARED) or address.name == "login-link":
            continue
        client.cookies.pop("messages", None)  # "Not found" messages repeat the ids of earlier requests.
        answers = [told(client.get(address.theirs)), told(client.get(address.theirs, headers=in_team))]
        if address.names_something:
            answers.append(told(client.post(address.theirs, headers=in_team if removed else {})))
            assert {status for status, _, _ in answers} <= {302, 403, 404, 405}, address
        shown = [each for each in secrets if each not in address.theirs and each in str(answers)]
        assert shown == [], address
    assert (owned.state(), list(Membership.objects.values())) == (before, members)


@BOTH
def test_no_operation(ops: Team, owned: House, other_user: User, removed: bool) -> None:
    objects = owned.ada
    names = {
        "database": objects.database.name, "second": objects.database.name, "storage": objects.storage.name,
        "schedule": owned.schedule.name, "channel": owned.target.name, "team": ops.name,
        "backup": str(objects.backup.pk), "trashed": str(objects.backup.pk),
        "queued": str(objects.waiting.pk), "restore": str(owned.restore.pk),
        "migration": str(owned.migration.pk), "upload": str(owned.upload.pk),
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
            assert [each for each in (*telltales(owned), str(ops.pk)) if each in body] == [], name


@BOTH
@pytest.mark.django_db(transaction=True)
def test_no_event(ops: Team, other_user: User, hub: Hub, removed: bool) -> None:
    client = outsider(ops, other_user, removed=removed)
    assert client.get(URL, {"_account": ops.account_id}).status_code == 403
    quiet(hub)
    response, pieces = stream(client, seen_by(client))
    tell(ops.account_id)
    quiet(hub)
    own = tell(other_user.pk)
    piece = next(pieces).decode()
    assert (piece.count("data:"), own.id in piece) == (1, True)
    leave(response)
