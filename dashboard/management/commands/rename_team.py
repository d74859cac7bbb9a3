"""The `rename_team` command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.team_command import TeamCommand
from dashboard.resources.teams import TEAMS
from jobs.models.team import Team


class Command(TeamCommand):
    help = "Rename a team. Its tokens keep working."

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument("new_name", metavar="NAME", help="the new name")

    def run(self, user: User, options: Mapping[str, Any]) -> tuple[Team, str]:
        team = TEAMS.update(TEAMS.find(user, options["name"]), {"name": options["new_name"]}, by=user)
        return team, f"The team is now named {team.name}."
