"""Messages that lead a member from their personal account to the team."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User

from jobs.access import teams
from jobs.access.roles import Role, acting_as, set_role
from jobs.databases.lookup import find_database
from jobs.errors import NotFound
from jobs.models import ApiToken
from jobs.models.team import Team
from tests.dashboard.management.conftest import Call, call
from tests.dashboard.pages.conftest import browser
from tests.jobs.access.teams.conftest import browser_in, switch, text

__all__ = ["call"]


def test_exported_team_config_shows_the_apply_command_with_the_team_option(
    ops: Team, superuser: User, call: Call
) -> None:
    teams.rename(ops, "Data ops", by=superuser)
    assert "config apply FILE --team 'Data ops'\n" in call("export_config", "--team", "Data ops").out
    assert "config apply FILE\n" in call("export_config").out


@pytest.mark.usefixtures("shared")
def test_database_not_found_error_names_the_owning_team_only_to_its_members(
    bob: User, other_user: User
) -> None:
    with pytest.raises(NotFound, match=r"belongs to a team\. Add --team ops"):
        find_database(bob, "shop-ops")
    for outsider in (other_user, acting_as(ApiToken(user=bob, role="viewer"))):
        with pytest.raises(NotFound, match="There is no database named"):
            find_database(outsider, "shop-ops")


def test_empty_overview_tells_a_viewer_to_ask_a_team_admin_or_switch_to_the_team(
    ops: Team, bob: User
) -> None:
    set_role(bob, Role.VIEWER)
    assert "Ask an admin of this team" in text(browser_in(ops, bob).get("/admin/"))
    assert "choose the team in the menu" in text(switch(browser(bob), bob.pk).get("/admin/"))
