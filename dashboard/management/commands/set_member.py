"""The `set_member` command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.team_command import TeamCommand
from dashboard.resources.teams import TEAMS
from jobs.models.team import MemberRole, Team


class Command(TeamCommand):
    help = "Add a user to a team, or change their role in it."

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument("member", metavar="MEMBER", help="the member's username")
        parser.add_argument("--role", required=True, choices=MemberRole.values, help="the role in the team")

    def run(self, user: User, options: Mapping[str, Any]) -> tuple[Team, str]:
        team = TEAMS.find(user, options["name"])
        row = TEAMS.set_member(team, options["member"], options["role"], by=user)
        return team, f"{row.member.get_username()} has the {row.role} role in the team {team.name}."
