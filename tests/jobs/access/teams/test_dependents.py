"""A change to a user or a database names what depends on it. An upload reaches a team's database."""

from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

from dashboard.accounts.ownership_transfer import TransferBlocked
from dashboard.teams.moving import plan_move
from jobs.access.roles import Role, role_in, role_of
from jobs.access.secrets import encrypt
from jobs.models import Database, NotificationTarget
from jobs.models.team import Team
from schedules import services
from schedules.models import Schedule
from schedules.refresh import rules
from schedules.spec import Plan
from tests.dashboard.pages.conftest import Belongings, ada, browser
from tests.jobs.access.teams.conftest import form_account, text

__all__ = ["ada"]


def demote(root: Client, user: User, **form: str) -> Any:
    values = {"username": user.username, "role": "viewer", "is_active": "on", **form}
    return root.post(reverse("admin:auth_user_change", args=[user.pk]), values)


@pytest.mark.parametrize(("choice", "role"), [("lower", Role.VIEWER), ("keep", Role.OPERATOR)])
def test_demoting_a_user_asks_about_higher_roles_in_teams(
    ops: Team, bob: User, root: Client, choice: str, role: Role
) -> None:
    assert "Operator in ops" in text(demote(root, bob))
    assert role_of(User.objects.get(pk=bob.pk)) == Role.ADMIN
    assert demote(root, bob, team_roles=choice).status_code == 302
    assert role_of(User.objects.get(pk=bob.pk)) == Role.VIEWER
    assert role_in(bob, ops) == role


def test_demoting_a_user_does_not_leave_a_team_without_an_admin(ops: Team, user: User, root: Client) -> None:
    ops.memberships.filter(member__is_superuser=True).delete()
    assert "last admin of ops" in text(demote(root, user, team_roles="lower"))
    assert role_in(user, ops) == Role.ADMIN


def test_a_database_moves_only_together_with_the_other_end_of_its_refresh(ada: Belongings, ops: Team) -> None:
    url = encrypt("postgresql://app@staging.test/staging")
    staging = Database.objects.create(user=ada.user, name="staging", sealed_url=url)
    plan = Plan(name="nightly", cron_expression="0 3 * * *", refresh_target=staging)
    services.create(ada.database, plan, by=ada.user)
    for alone in (ada.database, staging):
        with pytest.raises(TransferBlocked, match="nightly refreshes staging from shop-ada"):
            plan_move([alone], ops, by=ada.user).run()
    plan_move([ada.database, staging], ops, by=ada.user).run()
    assert rules.blocker(Schedule.objects.get()) == ""


def test_a_move_names_the_channels_that_fall_silent(ada: Belongings, ops: Team, shared: Belongings) -> None:
    address, other = encrypt("a@example.com"), [shared.database.pk]
    NotificationTarget.objects.create(user=ada.user, name="pager", sealed_address=address)
    NotificationTarget.objects.create(user=ada.user, name="unrelated", sealed_address=address, chosen=other)
    NotificationTarget.objects.create(user=ops.account, name="narrow", sealed_address=address, chosen=other)
    notes = " ".join(plan_move([ada.database], ops, by=ada.user).describe())
    assert "no longer notify pager." in notes
    assert "the team ops has none" in notes


@pytest.mark.parametrize("person", ["superuser", "bob"])
def test_the_upload_page_of_a_teams_database_uploads_into_that_team(
    request: pytest.FixtureRequest, ops: Team, shared: Belongings, person: str
) -> None:
    user = request.getfixturevalue(person)
    Database.objects.create(user=user, name="own", sealed_url=shared.database.sealed_url)
    page = browser(user).get(f"{reverse('admin:jobs_upload_add')}?database={shared.database.pk}", follow=True)
    assert form_account(page) == {"_account": str(ops.account_id)}
    assert f"database={shared.database.pk}" in page.context["restore"]
