"""The operations on teams and their members, and moving a database between accounts."""

from __future__ import annotations

from django.http import HttpRequest, JsonResponse
from ninja import Router
from pydantic import BaseModel, Field

from dashboard.api.errors import require_confirmation, value_of
from dashboard.api.requests import caller
from dashboard.api.resources import Operations
from dashboard.api.schemas import RequestBody
from dashboard.resources.databases import DATABASES
from dashboard.resources.teams import TEAMS, RoleName, TeamDetails
from dashboard.teams.moving import plan_move

router = Router()


class MemberBody(RequestBody):
    role: RoleName


class MoveBody(RequestBody):
    team: str | None = Field(description="The receiving team, or null for the token's owner.")
    confirm: str = Field("", description="The database's name. Without it, the refusal describes the move.")


class MovedDatabase(BaseModel):
    id: str
    name: str = Field(description="It changes if the new owner already had a database with the old name.")
    owner: str
    notes: list[str] = Field(description="What changed, and what to do next.")


teams = Operations(
    TEAMS, deletion="The team must own nothing. Its tokens and channels are deleted too.", router=router
)
teams.register()
MEMBER_PATH = f"{teams.path}/members/{{username}}"


@teams.route("PUT", MEMBER_PATH, "set-member", TeamDetails)
def set_member(request: HttpRequest, name: str, username: str, body: MemberBody) -> JsonResponse:
    """Add a member, or change their role."""
    user = caller(request)
    team = TEAMS.find(user, name)
    TEAMS.set_member(team, username, body.role, by=user)
    return JsonResponse(TEAMS.describe(team))


@teams.route("DELETE", MEMBER_PATH, "remove-member", TeamDetails)
def remove_member(request: HttpRequest, name: str, username: str) -> JsonResponse:
    """Remove a member, end their event streams and revoke their tokens for the team."""
    user = caller(request)
    team = TEAMS.find(user, name)
    TEAMS.remove_member(team, username, by=user)
    return JsonResponse(TEAMS.describe(team))


@teams.route("POST", "/databases/{path:name}/move", "move-database", MovedDatabase)
def move_database(request: HttpRequest, name: str, body: MoveBody) -> JsonResponse:
    """Move the database with its schedules, backups, jobs and storages. This needs a personal token."""
    user = caller(request)
    row = DATABASES.find(user, name)
    with value_of("team"):
        team = None if body.team is None else TEAMS.find(user, body.team)
    move = plan_move([row], team, by=user)
    move.require_possible()
    notes = move.describe()
    require_confirmation(body.confirm, row.name, " ".join(notes))
    move.run()
    row.refresh_from_db(fields=["name"])
    moved = {"id": str(row.pk), "name": row.name, "owner": move.new.get_username(), "notes": notes}
    return JsonResponse(moved)
