"""Roles and memberships from SSO groups end with those groups, and survive unrelated changes."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from django.urls import reverse

from jobs import teams
from jobs.errors import Conflict
from jobs.models import ActivityEvent, Membership, Team
from jobs.roles import Role, role_of
from pgbr.oidc import RoleRule, TeamRule
from tests.admin.conftest import browser
from tests.sso.conftest import PASSWORD, Sso


@pytest.fixture
def shop(sso: Sso) -> Team:
    """Return a team in which ada is an operator through her group."""
    team = teams.create("Shop", by=sso.root)
    sso.configure(teams=(TeamRule("dev", "shop", "operator"),))
    sso.log_in(groups=["dev"])
    return team


def submit(sso: Sso, team: Team, **form: str) -> str:
    url = reverse("team", args=[team.pk])
    return browser(sso.root).post(url, {"username": "ada", **form}, follow=True).text


def test_submitting_the_same_role_does_not_make_a_membership_permanent(sso: Sso, shop: Team) -> None:
    submit(sso, shop, step="role", role="operator")
    sso.log_in(groups=[])
    assert not Membership.objects.exists()


def test_the_page_says_how_a_change_relates_to_the_groups(sso: Sso, shop: Team) -> None:
    assert "add them again at their next login" in submit(sso, shop, step="remove")
    sso.log_in(groups=["dev"])
    assert "no longer follows" in submit(sso, shop, step="role", role="viewer")


def test_activity_records_that_a_membership_became_permanent(sso: Sso, shop: Team) -> None:
    teams.set_member(shop, User.objects.get(username="ada"), "operator", by=sso.root)
    assert ActivityEvent.objects.get(action="change member").detail["follows_groups"] == "no"


def test_a_rename_cannot_cut_a_team_off_from_its_groups(sso: Sso, shop: Team) -> None:
    with pytest.raises(Conflict, match="OIDC_GROUP_TEAMS"):
        teams.rename(shop, "Store", by=sso.root)
    teams.rename(shop, "SHOP", by=sso.root)
    sso.configure(teams=(TeamRule("dev", "shop", "operator"), TeamRule("dev", "store", "operator")))
    teams.rename(shop, "Store", by=sso.root)
    sso.log_in(groups=["dev"])
    assert Membership.objects.get().team.name == "Store"


@pytest.mark.parametrize(
    ("ending", "group", "left"),
    [("unlink", "dba", Role.OPERATOR), ("refusal", "dba", Role.OPERATOR), ("unlink", "audit", Role.VIEWER)],
)
def test_a_role_from_groups_ends_with_single_sign_on(sso: Sso, ending: str, group: str, left: Role) -> None:
    sso.configure(default_role="operator", roles=(RoleRule("dba", "admin"), RoleRule("audit", "viewer")))
    sso.log_in(groups=[group])
    ada = User.objects.get(username="ada")
    ada.set_password(PASSWORD)
    ada.save()
    if ending == "unlink":
        browser(ada).post(reverse("sso-unlink"))
    else:
        sso.assert_refused(sso.log_in(email="ada@example.org", groups=[group]), "Access is denied")
    assert role_of(User.objects.get(username="ada")) == left
