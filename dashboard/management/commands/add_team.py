"""The `add_team` command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.team_command import TeamCommand
from dashboard.resources.teams import TEAMS
from jobs.models.team import Team


class Command(TeamCommand):
    help = "Create a team. Requires a superuser."

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument("--admin", metavar="USER", help="the first admin (default: the acting user)")

    def run(self, user: User, options: Mapping[str, Any]) -> tuple[Team, str]:
        admin = options["admin"] or user.get_username()
        team = TEAMS.create({"name": options["name"], "members": {admin: "admin"}}, by=user)
        return team, f"Created the team {team.name} with the admin {admin}."
