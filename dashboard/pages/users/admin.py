"""Admin pages for user accounts.

Only superusers manage accounts. What a user may access follows from their role and what they own.
"""

from __future__ import annotations

from typing import Any

# Imported because they register models, which are unregistered below.
import allauth.account.admin
import allauth.socialaccount.admin  # noqa: F401
import django.contrib.auth.admin  # noqa: F401
from django.apps import apps
from django.contrib import admin, messages
from django.contrib.auth.models import Group, User
from django.forms import ModelForm
from django.http import Http404, HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, path
from django.utils.decorators import method_decorator
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST

from dashboard.accounts import sessions
from dashboard.accounts.login_link import create_login_link, format_link_lifetime
from dashboard.pages.common import formats
from dashboard.pages.common.base import IdLookupAdmin, current_user
from dashboard.pages.users import views
from dashboard.pages.users.forms import AccountForm, InvitationForm
from jobs.access import teams
from jobs.access.audit import describe_changes, record_action
from jobs.access.roles import people, role_of, set_role
from jobs.connections.metadata_database import REGISTRATION_ID
from jobs.models import Database
from jobs.models.team import Membership, Team
from pgbr.util.text import format_names

# Groups only represent roles here, and the role is set on the account form.
admin.site.unregister(User)
admin.site.unregister(Group)
# allauth's pages would let a superuser link any identity to any account, without an audit log entry.
admin.site.unregister(
    [
        model
        for label in ("account", "socialaccount")
        for model in apps.get_app_config(label).get_models()
        if admin.site.is_registered(model)
    ]
)

LOGGED_FIELDS = ("username", "email", "role", "is_active", "is_superuser")


@admin.register(User)
class AccountAdmin(IdLookupAdmin[User]):
    form = AccountForm
    change_form_template = "users/user.html"
    list_display = ["username", "role", "email", "is_active", "is_superuser", "two_factor", "seen"]
    list_filter = ["is_active", "is_superuser"]
    search_fields = ["username", "email"]
    ordering = ["username"]
    list_per_page = 50
    readonly_fields = ["password_", "two_factor", "seen", "joined"]

    def get_queryset(self, request: HttpRequest) -> Any:
        return people().order_by(*self.ordering).select_related("second_factor").prefetch_related("groups")

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        kwargs.setdefault("form", InvitationForm if obj is None else AccountForm)
        return super().get_form(request, obj, change, **kwargs)

    def get_fieldsets(self, request: HttpRequest, obj: User | None = None) -> Any:
        identity: list[Any] = ["username", "email"]
        if obj is None:
            permissions = ["access", "team_name", "role", "is_superuser"]
            return [(None, {"fields": identity}), ("Permissions", {"fields": permissions})]
        in_teams = ["team_roles"] if Membership.objects.filter(member=obj).exists() else []
        return [
            (None, {"fields": [*identity, "password_", "two_factor"]}),
            ("Permissions", {"fields": ["role", *in_teams, "is_active", "is_superuser"]}),
            ("Dates", {"fields": ["seen", "joined"]}),
        ]

    # Columns

    @admin.display(description="role")
    def role(self, user: User) -> str:
        return role_of(user).group

    @admin.display(description="last login", ordering="last_login")
    def seen(self, user: User) -> str:
        return formats.when(user.last_login)

    @admin.display(description="created", ordering="date_joined")
    def joined(self, user: User) -> str:
        return formats.when(user.date_joined)

    @admin.display(description="password")
    def password_(self, user: User) -> str:
        return "set" if user.has_usable_password() else "not set (the user sets it through a one-time link)"

    @admin.display(description="two-factor")
    def two_factor(self, user: User) -> str:
        return "on" if hasattr(user, "second_factor") else "off"

    # Saving

    def save_model(self, request: HttpRequest, obj: User, form: ModelForm[User], change: bool) -> None:
        """Save the account and its role, and end its sessions if it is inactive.

        Every account is marked as staff, because the whole application is an admin site.
        """
        assert isinstance(form, AccountForm)  # noqa: S101
        # This comes first, because a superuser who demotes themselves may no longer manage teams afterwards.
        for team in form.teams_to_lower:
            teams.set_member(team, obj, form.selected_role, by=current_user(request))
        obj.is_staff = True
        if not change:
            obj.set_unusable_password()
        super().save_model(request, obj, form, change)
        set_role(obj, form.selected_role)
        ended = 0 if obj.is_active else sessions.end_sessions(obj)
        changes = describe_changes(form.changed_data, form.initial, form.cleaned_data, shown=LOGGED_FIELDS)
        action, detail = ("change", changes) if change else ("add", {})
        effects = []
        if form.initial.get("is_active") and change and not obj.is_active:
            effects.append(f"deactivated the user {obj.username!r}, which silences their channels")
        if form.initial.get("is_superuser") and change and not obj.is_superuser:
            effects.append(f"removed the superuser status of {obj.username!r}")
        record_action(current_user(request), action, obj, effects=effects, **detail)
        if isinstance(form, InvitationForm):
            form.join_team(by=current_user(request))
        if ended:
            messages.info(request, f"{obj.username} was logged out everywhere. Their schedules still run.")

    def response_add(self, request: HttpRequest, obj: User, post_url_continue: str | None = None) -> Any:
        return self._link_page(request, obj, f"User {obj.username} created")

    # Pages

    def get_urls(self) -> list[URLPattern]:
        one = "<int:object_id>"
        guarded = self.admin_site.admin_view
        return [
            path(f"{one}/link/", guarded(require_POST(self.link_view)), name="auth_user_link"),
            path(f"{one}/hand-over/", guarded(self.transfer_ownership_view), name="auth_user_hand_over"),
            *super().get_urls(),
        ]

    def changelist_view(self, request: HttpRequest, extra_context: dict[str, Any] | None = None) -> Any:
        return super().changelist_view(request, {"title": "Users"} | (extra_context or {}))

    def link_view(self, request: HttpRequest, object_id: int) -> HttpResponseBase:
        user = self._get_user_or_404(request, object_id)
        if not user.is_active:
            messages.error(request, f"{user.username} is not active. Activate the user to create a link.")
            return redirect("admin:auth_user_change", user.pk)
        record_action(current_user(request), "one-time link", user)
        return self._link_page(request, user, f"One-time link for {user.username}")

    @method_decorator(never_cache)
    def _link_page(self, request: HttpRequest, user: User, title: str) -> HttpResponseBase:
        """Render a new one-time link, which is never stored and appears only in this response."""
        link = {"link": create_login_link(user), "lifetime": format_link_lifetime(), "account": user}
        link |= _access_context(user, current_user(request))
        return views.render_account_page(request, "link.html", title, opts=self.opts, **link)

    def transfer_ownership_view(self, request: HttpRequest, object_id: int) -> HttpResponseBase:
        team = Team.objects.filter(account_id=object_id).first() if request.user.is_superuser else None
        old = team.account if team else self._get_user_or_404(request, object_id)
        return views.transfer_ownership_view(self, request, old)

    def delete_view(self, request: HttpRequest, object_id: str, extra_context: Any = None) -> Any:
        return views.delete_account_view(self, request, self._get_user_or_404(request, object_id))

    def detail_context(self, request: HttpRequest, row: User) -> dict[str, Any]:
        return {"own": row == current_user(request), "sessions": sessions.active_sessions(row, None)}

    def _get_user_or_404(self, request: HttpRequest, object_id: int | str) -> User:
        user = self.get_object(request, str(object_id))
        if user is None or not self.has_view_permission(request):
            raise Http404(f"There is no user {object_id}.")
        return user

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return bool(request.user.is_active and request.user.is_superuser)

    has_module_permission = has_add_permission = has_view_permission
    has_change_permission = has_delete_permission = has_view_permission


def _access_context(user: User, inviter: User) -> dict[str, Any]:
    """Return the names of the databases that a user sees, and those that could move into their first team."""
    joined = list(teams.visible_teams(user))
    visible = Database.objects.filter(user_id__in=[user.pk, *(team.account_id for team in joined)])
    return {
        "visible": format_names(visible.values_list("name", flat=True)),
        "team": joined[0] if joined else None,
        "movable": Database.objects.filter(user=inviter).exclude(pk=REGISTRATION_ID).order_by("name")[:50],
    }
