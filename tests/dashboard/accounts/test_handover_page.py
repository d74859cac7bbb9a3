"""Who may hand over, what is refused, and the page that asks."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from django.test import Client

from dashboard.accounts.ownership_transfer import HandoverBlocked
from dashboard.accounts.transfer_scope import HandoverScope
from jobs.errors import Forbidden
from jobs.models import ActivityEvent, Database
from jobs.secrets import encrypt
from tests.admin.conftest import Belongings
from tests.dashboard.accounts.conftest import give, nightly, one, owned_by


def test_only_a_superuser_hands_over(ada: Belongings, eve: Belongings) -> None:
    with pytest.raises(Forbidden):
        give(HandoverScope(ada.user), eve.user, eve.user)
    for client in (ada.client, eve.client):
        url = f"/admin/auth/user/{ada.user.pk}/hand-over/?to={eve.user.pk}&what=everything"
        assert client.get(url).status_code == 403
        assert client.post(url, {"word": "eve"}).status_code == 403
    assert owned_by(ada.user)


def test_what_only_superusers_may_is_not_given_to_others(
    ada: Belongings, eve: Belongings, superuser: User
) -> None:
    socket = Database.objects.create(
        user=superuser, name="local", sealed_url=encrypt("postgresql://app@/shop?host=/var/run/postgresql")
    )
    with pytest.raises(HandoverBlocked, match="local would not work for eve"):
        give(HandoverScope(superuser), eve.user, superuser)
    socket.refresh_from_db()
    assert socket.user == superuser


def test_nobody_gets_what_is_their_own_or_cannot_log_in(
    ada: Belongings, grace: User, superuser: User
) -> None:
    with pytest.raises(HandoverBlocked, match="two different"):
        give(HandoverScope(ada.user), ada.user, superuser)
    grace.is_active = False
    grace.save()
    with pytest.raises(HandoverBlocked, match="not active"):
        give(HandoverScope(ada.user), grace, superuser)


def test_both_see_it_in_the_activity(ada: Belongings, eve: Belongings, superuser: User) -> None:
    give(one(ada), eve.user, superuser)
    lines = ActivityEvent.objects.filter(action="hand over").order_by("id")
    assert [(line.user, line.owner, line.object_name) for line in lines] == [
        (superuser, ada.user, "shop-ada"), (superuser, eve.user, "shop-ada"),
    ]  # fmt: skip
    assert lines[0].detail == {"from": "ada", "to": "eve"}


# The page ----------------------------------------------------------------------------------------


def test_the_page_says_what_happens_and_asks_for_the_name(
    ada: Belongings, eve: Belongings, root: Client
) -> None:
    nightly(ada)
    url = f"/admin/auth/user/{ada.user.pk}/hand-over/"
    choice = root.get(url).content.decode()
    assert "shop-ada" in choice
    assert '<option value="' + str(eve.user.pk) in choice
    there = f"{url}?to={eve.user.pk}&what=databases&database={ada.database.pk}"
    page = root.get(there).content.decode()
    assert "1 database, 1 schedule, 1 backup and 1 storage" in page
    assert "Schedules and running jobs continue" in page
    assert root.post(there, {"word": "ada"}).status_code == 400
    assert owned_by(ada.user)
    assert root.post(there, {"word": "eve"}).headers["Location"].endswith(f"{eve.user.pk}/change/")
    ada.database.refresh_from_db()
    assert ada.database.user == eve.user


@pytest.mark.parametrize(
    "query", ["?to=&what=everything", "?to=999&what=everything", "?to={eve}&what=databases"]
)
def test_an_incomplete_choice_is_asked_for_again(
    ada: Belongings, eve: Belongings, root: Client, query: str
) -> None:
    url = f"/admin/auth/user/{ada.user.pk}/hand-over/" + query.format(eve=eve.user.pk)
    answer = root.post(url, {"word": "eve"})
    assert answer.status_code == 400
    assert "Select a new owner" in answer.content.decode()
    assert owned_by(ada.user)


def test_a_database_of_a_third_account_is_not_slipped_in(
    ada: Belongings, eve: Belongings, grace: User, root: Client
) -> None:
    url = f"/admin/auth/user/{ada.user.pk}/hand-over/?to={grace.pk}&what=databases"
    url += f"&database={ada.database.pk}&database={eve.database.pk}"
    assert root.post(url, {"word": "grace"}).status_code == 400
    assert owned_by(grace) == {}
