"""Teams in the commands, the API and the configuration file."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.core.management import get_commands

from jobs.access import teams
from jobs.models import ActivityEvent, ApiToken, Database, QueuedJob, Storage
from jobs.models.team import Team
from pgbr.command_table import ENTRIES, TEAM
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.config.conftest import NIGHTLY, SHOP, Apply, apply
from tests.dashboard.management.conftest import Call, call
from tests.dashboard.pages.conftest import Belongings, MakeBelongings
from tests.documents.cli_page import parser_of

__all__ = ["apply", "call"]

AS_ADA, AS_BOB = (("--user", name, "--team", "ops") for name in ("ada", "bob"))


def roles(team: Team) -> dict[str, str]:
    return {row.member.get_username(): row.role for row in teams.members(team)}


def test_every_command_that_acts_as_a_user_accepts_a_team() -> None:
    names = {entry.module for entry in ENTRIES} & set(get_commands())
    options = {name: parser_of(name)._option_string_actions for name in names}
    acting = {
        name for name, known in options.items() if "--user" in known and "act as" in str(known["--user"].help)
    }
    assert len(acting) > 40
    assert {name for name in acting if "--team" not in options[name]} == {entry.module for entry in TEAM}


@pytest.mark.django_db(transaction=True)  # Waiting for a job closes the connection.
def test_command_with_team_option_uses_the_members_role_and_logs_their_name(
    ops: Team, shared: Belongings, user: User, other_user: User, belongings_of: MakeBelongings, call: Call
) -> None:
    belongings_of(user)
    for arguments in (AS_BOB, ("--team", " OPS\r\n")):
        assert [row["name"] for row in call("list_databases", *arguments, "--json").objects] == ["shop-ops"]
    (job,) = call("enqueue_backup", "shop-ops", *AS_BOB, "--json").objects
    assert QueuedJob.objects.get(pk=job["id"]).user == ops.account
    assert f"{job['id']} --user bob --team ops`" in call("wait_job", job["id"], *AS_BOB, "--timeout", "0").err
    assert call("pin_backup", str(shared.backup.pk), *AS_BOB).code == 0
    assert ActivityEvent.objects.values_list("username", "owner_id").get(action="pin") == (
        "bob",
        ops.account_id,
    )
    (token,) = call("create_token", "ci", *AS_BOB, "--json").objects
    assert (token["role"], ApiToken.objects.get().member_id) == ("operator", teams.find_person("bob").pk)
    for arguments, reason in (
        (("delete_database", "shop-ops", "--yes", *AS_BOB), "bob has the Operator role in the team ops"),
        (("enqueue_backup", "shop-ada", *AS_ADA), "no database named"),
        (("list_jobs", "--user", "eve", "--team", "ops"), "no team named 'ops'"),
        (("list_jobs", "--team", ""), "no team named ''"),
        (("list_jobs", "--team", "\udcff"), "no team named"),
        (("list_jobs", "--user", "team:ops"), "use --team"),
        (("enable_pitr", "shop-ops", "--team", "ops"), "not working in a team"),
    ):
        said = call(*arguments)
        assert (said.code, reason in said.err) == (2, True), said


def test_database_and_schedule_added_with_team_option_belong_to_the_team(ops: Team, call: Call) -> None:
    url = "postgresql://app:secret@db.example.com/shop"
    for said in (
        call("add_database", "shop", "--url", "-", "--no-check", *AS_ADA, stdin=url),
        call("add_schedule", "nightly", "--database", "shop", "--cron", "@daily", *AS_ADA),
        call("edit_database", "shop", "--rename", "store", *AS_ADA),
        call("list_schedules", *AS_BOB),
        call("prune", *AS_ADA),
    ):
        assert said.code == 0, said
    row = Database.objects.get(name="store")
    assert row.user == row.schedules.get().user == ops.account


def test_commands_create_and_rename_a_team_and_manage_members_subject_to_roles(
    superuser: User, user: User, bob: User, call: Call
) -> None:
    assert "No teams yet" in call("list_teams").out
    assert call("add_team", "dev", "--user", "ada").code == 2
    assert "no user named 'zoe'" in call("add_team", "dev", "--admin", "zoe").err
    assert call("add_team", "dev", "--admin", "ada").code == 0
    assert call("set_member", "dev", "bob", "--role", "viewer", "--user", "ada").code == 0
    assert call("rename_team", "dev", "ops", "--user", "ada").code == 0
    assert call("list_teams", "--user", "bob").out.split()[4:] == [
        "ops",
        "ada",
        "admin",
        "ops",
        "bob",
        "viewer",
    ]
    assert "Viewer role" in call("set_member", "ops", "zoe", "--role", "admin", "--user", "bob").err
    assert "last admin" in call("remove_member", "ops", "ada").err
    (team,) = call("remove_member", "ops", "bob", "--user", "bob", "--json").objects
    assert [member["user"] for member in team["members"]] == ["ada"]
    assert call("list_teams", "--user", "bob", "--json").out == ""


def test_deleting_a_team_needs_a_new_owner(ops: Team, shared: Belongings, user: User, call: Call) -> None:
    assert "Only a superuser" in call("delete_team", "ops", "--to-user", "ada", "--user", "ada").err
    assert "--to-user or --to-team" in call("delete_team", "ops", "--yes").err
    assert "already the owner" in call("delete_team", "ops", "--to-team", "ops", "--yes").err
    assert "Pass --yes" in call("delete_team", "ops", "--to-user", "ada").err
    assert call("delete_team", "ops", "--to-user", "ada", "--yes").code == 0
    assert (Team.objects.count(), Database.objects.get().user) == (0, user)


def test_api_creates_and_deletes_a_team_and_manages_members_subject_to_roles(
    superuser: User, user: User, bob: User
) -> None:
    root, ada, path = client_for(superuser), client_for(user), "/teams/a/b"
    unknown = root.post("/teams", {"name": "a/b", "members": {"zoe": "admin"}})
    assert refusal(unknown) == (422, "invalid_value", "members")
    assert root.post("/teams", {"name": "a/b", "members": {"ada": "admin"}}).status_code == 201
    team = Team.objects.get()
    assert ada.put(f"{path}/members/bob", {"role": "operator"}).json()["members"][1]["role"] == "operator"
    assert refusal(client_for(bob).put(f"{path}/members/bob", {"role": "admin"}))[0] == 403
    assert refusal(ada.delete(f"{path}/members/ada"))[0] == 409
    assert ada.patch(path, {"members": {"bob": "admin"}}).status_code == 200
    assert (roles(team), ada.get(path).status_code, ada.get("/teams").json()["items"]) == (
        {"bob": "admin"},
        404,
        [],
    )
    assert refusal(root.delete(path))[1] == "confirmation_required"
    assert root.delete(f"{path}?confirm=a/b").status_code == 204


def test_apply_config_creates_teams_and_syncs_members_but_keeps_sso_members(
    superuser: User, user: User, bob: User, other_user: User, apply: Apply
) -> None:
    first = '[teams.ops]\nmembers = { bob = "viewer", ada = "admin", zoe = "admin" }\n'
    assert apply(first, "--dry-run").code == Team.objects.count() == 0
    assert "teams.ops.members.zoe was skipped" in apply(first).err
    team = Team.objects.get(managed_by="pgbr.toml")
    assert roles(team) == {"ada": "admin", "bob": "viewer"}
    teams.set_member(team, other_user, "viewer", by=None, from_sso=True)
    events = ActivityEvent.objects.count()
    for same in (first, "[teams.ops]\n"):
        assert "No changes" in apply(same).out
    assert ActivityEvent.objects.count() == events

    said = apply('[teams.ops]\nmembers = { bob = "admin" }\n')

    assert 'members.bob: "viewer" -> "admin"' in said.out
    assert roles(team) == {"bob": "admin", "eve": "viewer"}
    assert "teams.ops.members.bob" in apply('[teams.ops]\nmembers = { bob = "boss" }\n').err
    assert "last admin" in apply("[teams.ops]\nmembers = {}\n").err
    for arguments in (("--user", "bob"), ("--team", "ops")):
        assert "Only a superuser can define teams" in apply(first, *arguments).err


def test_apply_config_prune_deletes_empty_teams_but_keeps_a_team_that_owns_objects(
    superuser: User, apply: Apply
) -> None:
    apply("[teams.ops]\n[teams.empty]\n[teams.dev]\n")
    assert apply(SHOP, "--team", "ops").code == 0
    said = apply("[teams.dev]\n", "--prune")
    assert "still owns" in said.out
    assert list(Team.objects.values_list("name", flat=True)) == ["dev", "ops"]
    assert Database.objects.exists()


def test_teams_and_members_round_trip_through_export_config_and_apply_config(
    ops: Team, shared: Belongings, apply: Apply, call: Call
) -> None:
    exported = call("export_config")
    assert 'members = { ada = "admin", bob = "operator" }' in exported.out
    assert "config export --team ops" in exported.err
    assert "[teams" not in call("export_config", "--user", "ada").out
    call("delete_team", "ops", "--to-user", "ada", "--yes")
    assert "1 added" in apply(exported.out).out
    assert call("export_config").out == exported.out


def test_team_objects_round_trip_through_export_config_and_apply_config(
    ops: Team, superuser: User, apply: Apply, call: Call, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The team has a local directory, which it could not have added itself."""
    disk = f"[storages.disk]\ntype = 'local'\ndirectory = '{tmp_path / 'disk'}'\n"
    assert "superuser" in apply(disk, "--team", "ops").err
    assert apply(f'{disk}{SHOP}storage = "disk"\n{NIGHTLY}').code == 0
    assert call("move_database", "shop", "--to-team", "ops", "--yes").code == 0
    monkeypatch.setenv("PGBR_DATABASE_SHOP_URL", os.environ["SHOP_URL"])
    exported = call("export_config", *AS_BOB).out

    assert "Operator role" in apply(exported, *AS_BOB).err
    said = apply(exported, *AS_ADA)
    assert "for the team ops: 3 adopted" in said.out, said

    assert call("export_config", *AS_BOB).out == exported
    assert ActivityEvent.objects.get(action="apply", owner=ops.account).username == "ada"
    assert "superuser" in apply(exported.replace('/disk"', '/other"'), *AS_ADA).err
    assert Storage.objects.get(user=ops.account).folder == str(tmp_path / "disk")
