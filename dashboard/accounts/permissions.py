"""The role required for each URL of the site, and the middleware that enforces it.

Checking in middleware means that no view can be missed. The required role is looked up by URL name, and an
unlisted request that changes something requires the admin role. Anonymous requests are left to the views,
which reject them. The services check roles again, to cover management commands.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponseBase, JsonResponse
from django.shortcuts import render
from django.urls import ResolverMatch

from dashboard.middleware import Middleware
from jobs.roles import ROLE_DESCRIPTIONS, Role, has_role, role_of

AccessLevel = Role | Literal["superuser"]

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
CHANGELIST_SUFFIX = "_changelist"
# These must answer without the database, so the user is not loaded.
PROBE_VIEWS = frozenset({"health", "ready"})


@dataclass(frozen=True)
class AccessRule:
    """The access level a URL requires: `read` for safe methods such as GET, `write` for all others."""

    read: AccessLevel
    write: AccessLevel


ANYBODY = AccessRule(Role.VIEWER, Role.VIEWER)
VIEW = AccessRule(Role.VIEWER, Role.ADMIN)
OPERATE = AccessRule(Role.OPERATOR, Role.OPERATOR)
ADMINISTER = AccessRule(Role.ADMIN, Role.ADMIN)
SUPERUSER_ONLY = AccessRule("superuser", "superuser")


def _model_rules(model: str, rule: AccessRule, *steps: str) -> dict[str, AccessRule]:
    return {f"admin:{model}_{step}": rule for step in steps}


READ_VIEWS = ("changelist", "change", "history")
# URLs that Django creates even for models never added or deleted manually.
ADD_DELETE_VIEWS = ("add", "delete")

URL_RULES: dict[str, AccessRule] = {
    # The user's own account and session
    **dict.fromkeys(("admin:login", "admin:logout", "login-link"), ANYBODY),
    **dict.fromkeys(("admin:password_change", "admin:password_change_done"), ANYBODY),
    **dict.fromkeys(("account", "end-other-sessions"), ANYBODY),
    "wipe-my-data": ADMINISTER,
    # The Overview and Django's built-in views
    **dict.fromkeys(("admin:index", "admin:app_list", "admin:autocomplete", "admin:jsi18n"), VIEW),
    # The Jobs and Settings pages
    **dict.fromkeys(("job-list", "settings"), VIEW),
    "start-restore": OPERATE,
    "dismiss-checklist": ANYBODY,
    # Databases
    **_model_rules("jobs_database", VIEW, *READ_VIEWS),
    **_model_rules("jobs_database", OPERATE, "backup", "backup_many", "back-up-at-once", "restore", "test"),
    **_model_rules("jobs_database", ADMINISTER, "add", "delete", "discover", "wipe"),
    # Backups
    **_model_rules("jobs_backupjob", VIEW, *READ_VIEWS),
    **_model_rules("jobs_backupjob", OPERATE, "cancel", "rerun", "pin", "copy", "verify", "restore"),
    **_model_rules("jobs_backupjob", OPERATE, "contents", "drill", "seen"),
    **_model_rules("jobs_backupjob", ADMINISTER, "add", "delete", "delete_many", "destroy_many"),
    **_model_rules("jobs_backupjob", ADMINISTER, "delete-for-good", "take-back"),
    "download-backup": OPERATE,
    # Restores and migrations
    **_model_rules("jobs_restorejob", VIEW, *READ_VIEWS),
    **_model_rules("jobs_migrationjob", VIEW, *READ_VIEWS),
    **_model_rules("jobs_restorejob", OPERATE, "cancel", "rerun", "again", "undo", "redo"),
    **_model_rules("jobs_restorejob", ADMINISTER, "drop", "forget", "delete_many", *ADD_DELETE_VIEWS),
    **_model_rules("jobs_migrationjob", OPERATE, "add", "cancel", "rerun", "again", "undo", "redo"),
    **_model_rules("jobs_migrationjob", ADMINISTER, "drop", "forget", "delete", "delete_many"),
    # Uploads
    **_model_rules("jobs_upload", VIEW, *READ_VIEWS),
    **_model_rules("jobs_upload", OPERATE, "add", "keep", "restore", "contents", "delete", "delete_many"),
    "uploads": AccessRule(Role.VIEWER, Role.OPERATOR),
    "upload": OPERATE,
    # Schedules
    **_model_rules("schedules_schedule", VIEW, *READ_VIEWS, "reading"),
    **_model_rules("schedules_schedule", OPERATE, "run"),
    **_model_rules("schedules_schedule", ADMINISTER, "add", "edit", "enable", "clone", "delete", "preview"),
    "nightly-schedule": ADMINISTER,
    # Storages
    **_model_rules("jobs_storage", VIEW, *READ_VIEWS),
    **_model_rules("jobs_storage", OPERATE, "test"),
    **_model_rules("jobs_storage", ADMINISTER, "add", "delete", "sweep", "give_up", "seal", "forget_keys"),
    # Notifications
    **_model_rules("jobs_notificationtarget", VIEW, *READ_VIEWS),
    **_model_rules("jobs_notificationtarget", OPERATE, "test"),
    **_model_rules("jobs_notificationtarget", ADMINISTER, *ADD_DELETE_VIEWS),
    # The queue, workers, activity
    **_model_rules("jobs_queuedjob", VIEW, *READ_VIEWS),
    **_model_rules("jobs_queuedjob", OPERATE, "cancel"),
    **_model_rules("jobs_queuedjob", ADMINISTER, *ADD_DELETE_VIEWS),
    **_model_rules("jobs_workerprocess", VIEW, *READ_VIEWS, *ADD_DELETE_VIEWS),
    **_model_rules("jobs_activityevent", VIEW, *READ_VIEWS, *ADD_DELETE_VIEWS),
    **_model_rules("jobs_activityevent", ADMINISTER, "clear"),
    # Accounts
    **_model_rules("auth_user", SUPERUSER_ONLY, *READ_VIEWS, *ADD_DELETE_VIEWS, "link", "hand_over"),
    # The instance
    "self-backup": SUPERUSER_ONLY,
    # Health checks and monitoring
    **dict.fromkeys(("health", "ready", "status", "metrics"), VIEW),
}

# Roles for changelist actions, keyed by (model, action). Unlisted actions require the admin role.
ACTION_ROLES: dict[tuple[str, str], Role] = {
    ("jobs_database", "back_up_now"): Role.OPERATOR,
    ("jobs_database", "test_connections"): Role.OPERATOR,
    ("jobs_backupjob", "cancel"): Role.OPERATOR,
    ("jobs_backupjob", "rerun"): Role.OPERATOR,
    ("jobs_backupjob", "pin"): Role.OPERATOR,
    ("jobs_backupjob", "unpin"): Role.OPERATOR,
    ("jobs_restorejob", "cancel"): Role.OPERATOR,
    ("jobs_restorejob", "rerun"): Role.OPERATOR,
    ("jobs_migrationjob", "cancel"): Role.OPERATOR,
    ("jobs_migrationjob", "rerun"): Role.OPERATOR,
    ("jobs_queuedjob", "cancel"): Role.OPERATOR,
    ("jobs_upload", "keep"): Role.OPERATOR,
    ("jobs_upload", "delete_uploads"): Role.OPERATOR,
    ("jobs_storage", "test"): Role.OPERATOR,
    ("schedules_schedule", "run_now"): Role.OPERATOR,
}


def role_for_action(model: str, action: str) -> Role:
    """Return the role required for a changelist action. `model` has the form "jobs_database"."""
    return ACTION_ROLES.get((model, action), Role.ADMIN)


class RoleMiddleware(Middleware):
    """Middleware that answers 403 if the user's role does not allow the request.

    It must come after AuthenticationMiddleware.
    """

    def process_view(self, request: HttpRequest, *_: Any) -> HttpResponseBase | None:
        match = request.resolver_match
        if match is not None and match.view_name in PROBE_VIEWS:
            return None
        user = request.user
        if not isinstance(user, User) or not user.is_active:
            return None
        needed = required_level(request)
        return None if _has_level(user, needed) else forbidden_response(request, user, needed)


def may_open(user: User, view: str) -> bool:
    """Return whether the user's role allows a GET request to the URL with this name."""
    return _has_level(user, URL_RULES.get(view, VIEW).read)


def _has_level(user: User, needed: AccessLevel) -> bool:
    return user.is_superuser if isinstance(needed, str) else has_role(user, needed)


def required_level(request: HttpRequest) -> AccessLevel:
    """Return the role, or "superuser", that the request requires."""
    match = request.resolver_match
    name = match.view_name if match is not None else ""
    rule = URL_RULES.get(name, VIEW)
    if request.method in SAFE_METHODS:
        return rule.read
    if match is not None and name.endswith(CHANGELIST_SUFFIX) and rule is VIEW:
        return _changelist_role(request, match)
    return rule.write


def _changelist_role(request: HttpRequest, match: ResolverMatch) -> Role:
    """Return the role required for a POST to an admin list page.

    If several actions are submitted, this is the highest role among them, since Django picks which one runs.
    """
    model = (match.url_name or "").removesuffix(CHANGELIST_SUFFIX)
    actions = [action for action in request.POST.getlist("action") if action]
    if not actions or "_save" in request.POST:
        return Role.ADMIN if "_save" in request.POST else Role.OPERATOR
    return max(role_for_action(model, action) for action in actions)


def forbidden_response(request: HttpRequest, user: User, needed: AccessLevel) -> HttpResponseBase:
    """Return a 403 response that states the required role and who can grant it."""
    required = "a superuser" if isinstance(needed, str) else needed.phrase
    role = role_of(user)
    if request.path.startswith("/api/"):
        message = f"This action requires {required}, but {user.get_username()} has {role.phrase}."
        return JsonResponse({"error": f"{message} A superuser can change the role."}, status=403)
    context = {"required": required, "role": role.phrase, "may": ROLE_DESCRIPTIONS[role]}
    return render(request, "people/role_needed.html", context, status=403)
