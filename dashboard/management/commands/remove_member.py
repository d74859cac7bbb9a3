"""The `remove_member` command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.team_command import TeamCommand
from dashboard.resources.teams import TEAMS
from jobs.models.team import Team


class Command(TeamCommand):
    help = "Remove a user from a team. Their access ends at once, and their tokens for the team are revoked."

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument("member", metavar="MEMBER", help="the member's username")

    def run(self, user: User, options: Mapping[str, Any]) -> tuple[Team, str]:
        team = TEAMS.find(user, options["name"])
        TEAMS.remove_member(team, options["member"], by=user)
        return (
            team,
            f"Removed {options['member']} from the team {team.name}, and revoked their tokens for it.",
        )
