"""The login form and the account form. Users set their own password through a one-time link."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from django import forms
from django.contrib.admin.forms import AdminAuthenticationForm
from django.contrib.auth.hashers import UNUSABLE_PASSWORD_PREFIX
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError

from dashboard.pages.common.base import TypedModelForm
from jobs.access import teams
from jobs.access.roles import ROLE_DESCRIPTIONS, Role, role_of
from jobs.errors import ServiceError
from jobs.models import Database
from jobs.models.team import Membership, Team
from jobs.pitr.servers import servers_depending_on
from pgbr.util.text import format_names

LAST_SUPERUSER_ERROR = (
    "This is the last superuser who can log in, and one is required to manage users. "
    "Make another user a superuser first."
)
INVALID_LOGIN_ERROR = "Incorrect username or password. Both are case-sensitive."
NEW_TEAM, NO_TEAM = "new", "own"
LOWER = "lower"
KEEP = "keep"


class AccountForm(TypedModelForm[User]):
    role = forms.ChoiceField(
        choices=[(role.group, f"{role.group.capitalize()}: can {ROLE_DESCRIPTIONS[role]}") for role in Role],
        widget=forms.RadioSelect,
        help_text="The role applies to the user's own objects. Superusers always have the Admin role.",
    )
    team_roles = forms.ChoiceField(
        label="Roles in teams",
        required=False,
        choices=[("", "Ask me"), (LOWER, "Lower them to the new role"), (KEEP, "Keep them")],
        help_text="Applies if you lower the role, and the user has a higher one in a team.",
    )

    class Meta:
        model = User
        fields = ["username", "email", "is_active", "is_superuser"]
        help_texts = {
            "is_active": "An inactive user is logged out immediately and cannot log in. Their schedules "
            "continue to run unless you disable them.",
            "is_superuser": "Can view and change all users' objects, and manage users.",
        }

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        role = _assigned_role(self.instance) if self.instance.pk else Role.OPERATOR.group
        self.initial.setdefault("role", role)
        self.teams_to_lower: list[Team] = []

    @property
    def selected_role(self) -> Role:
        return Role[str(self.cleaned_data["role"]).upper()]

    def clean_username(self) -> str:
        """Reject a username that differs from another only in case, since the two would be confused."""
        name = str(User.normalize_username(self.cleaned_data["username"]))
        if User.objects.filter(username__iexact=name).exclude(pk=self.instance.pk).exists():
            raise ValidationError("A user with this name already exists.")
        return name

    def clean(self) -> dict[str, Any]:
        found = super().clean() or {}
        remains_superuser = found.get("is_superuser") and found.get("is_active")
        if self.instance.pk and not remains_superuser and is_last_superuser(self.instance):
            field = "is_active" if found.get("is_superuser") else "is_superuser"
            self.add_error(field, LAST_SUPERUSER_ERROR)
        is_demoted = self.instance.pk and self.instance.is_superuser and not found.get("is_superuser")
        if is_demoted and (names := servers_depending_on(self.instance)):
            self.add_error(
                "is_superuser",
                f"This user owns the point-in-time recovery of {names}, or its storage. Transfer the user's "
                "objects to another superuser first.",
            )
        if self.instance.pk and "role" in found and not found.get("is_superuser"):
            self._check_team_roles(found.get("team_roles", ""))
        return found

    def _check_team_roles(self, choice: str) -> None:
        """Ask what becomes of the higher roles that a demoted user has in teams."""
        role = self.selected_role
        if role >= role_of(self.instance) or choice == KEEP:
            return
        memberships = Membership.objects.filter(member=self.instance).select_related("team")
        higher = [row for row in memberships.order_by("team__name") if Role[row.role.upper()] > role]
        if not higher:
            return
        if choice != LOWER:
            names = ", ".join(f"{row.role.capitalize()} in {row.team.name}" for row in higher)
            self.add_error("team_roles", f"This user is also {names}. Select whether to lower or keep that.")
        elif needing := format_names(team.name for team in teams.teams_needing(self.instance)):
            self.add_error("team_roles", f"This is the last admin of {needing}. Add another admin first.")
        else:
            self.teams_to_lower = [row.team for row in higher]


class InvitationForm(AccountForm):
    """The form for a new account. It also asks for a team, because only teams share databases."""

    access = forms.ChoiceField(label="What may they see?", required=False, widget=forms.RadioSelect)
    team_name = forms.CharField(
        label="New team's name",
        required=False,
        help_text="Only for a new team. You move databases into it next.",
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._teams = {str(team.pk): team for team in Team.objects.order_by("name")}
        names = defaultdict(list)
        for owner, name in Database.objects.filter(user__team__isnull=False).values_list("user_id", "name"):
            names[owner].append(name)
        existing = []
        for key, team in self._teams.items():
            owned = format_names(names[team.account_id]) or "none yet"
            existing.append((key, f"The databases of the team {team.name}: {owned}"))
        access: Any = self.fields["access"]
        access.choices = [
            *existing,
            (NEW_TEAM, "Databases that I share through a new team"),
            (NO_TEAM, "Nothing yet: only databases that they add or that are transferred to them"),
        ]
        self.fields["role"].help_text = "The role applies to the user's own objects and in the chosen team."

    def clean_team_name(self) -> str:
        name, is_new = self.cleaned_data["team_name"], self.cleaned_data.get("access") == NEW_TEAM
        if name and not is_new:
            raise ValidationError("Select the new team above, or clear this name.")
        try:
            return teams.available_name(name) if is_new else ""
        except ServiceError as error:
            raise ValidationError(str(error)) from error

    def join_team(self, *, by: User) -> None:
        """Make the saved account a member of the chosen team, if there is one."""
        name = self.cleaned_data["team_name"]
        team = self._teams.get(self.cleaned_data["access"])
        if name:
            team = teams.create(name, by=by)
        if team:
            teams.set_member(team, self.instance, self.selected_role, by=by)


def is_last_superuser(user: User) -> bool:
    """Return whether the user is the only active superuser who can log in.

    Locks the superusers' rows, so that if two transactions each demote one of the last two, one is refused.
    """
    # FOR NO KEY UPDATE still lets others insert rows that refer to them.
    rows = User.objects.select_for_update(no_key=True)
    superusers = rows.filter(is_superuser=True, is_active=True).order_by("pk")
    others = [each.pk for each in superusers if not each.password.startswith(UNUSABLE_PASSWORD_PREFIX)]
    before = User.objects.filter(pk=user.pk, is_superuser=True, is_active=True).exists()
    return before and not [pk for pk in others if pk != user.pk]


def _assigned_role(user: User) -> str:
    """Return the name of the role assigned to the user, even a superuser, on whom it has no effect."""
    names = [role.group for role in Role]
    return user.groups.filter(name__in=names).values_list("name", flat=True).first() or Role.ADMIN.group


class LoginForm(AdminAuthenticationForm):
    """Django's admin login form without the mention of staff accounts, since all accounts are staff."""

    error_messages = {**AdminAuthenticationForm.error_messages, "invalid_login": INVALID_LOGIN_ERROR}
