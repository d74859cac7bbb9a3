"""The role required for each URL of the site, and the middleware that enforces it.

Checking in middleware means that no view can be missed. The required role is looked up by URL name, and an
unlisted request that changes something requires the admin role. Anonymous requests are left to the views,
which reject them. The services check roles again, to cover management commands.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import Any, Literal

from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import render
from django.urls import ResolverMatch, URLPattern, get_resolver

from dashboard.accounts.bearer import json_error, unauthorized
from dashboard.middleware import Middleware
from jobs.access.roles import (
    ROLE_DESCRIPTIONS,
    Role,
    has_role,
    may_back_up,
    person_of,
    refusal_message,
    role_of,
    team_of,
    token_of,
)

# A token with the backup role has only the levels "watch" (otherwise viewer) and "back up" (operator).
AccessLevel = Role | Literal["superuser", "watch", "back up"]
API_NAMESPACE = "api"
RESOURCE_KINDS = ("database", "storage", "schedule", "channel")

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
CHANGELIST_SUFFIX = "_changelist"
# These must answer without the database, so the user is not loaded.
PROBE_VIEWS = frozenset({"health", "ready"})


@dataclass(frozen=True)
class AccessRule:
    """The access level a URL requires: `read` for safe methods such as GET, `write` for all others.

    `method` is set only for an API operation, because several of them can share a path.
    """

    read: AccessLevel
    write: AccessLevel
    method: str = ""


ANYBODY = AccessRule(Role.VIEWER, Role.VIEWER)
VIEW = AccessRule(Role.VIEWER, Role.ADMIN)
OPERATE = AccessRule(Role.OPERATOR, Role.OPERATOR)
ADMINISTER = AccessRule(Role.ADMIN, Role.ADMIN)
SUPERUSER_ONLY = AccessRule("superuser", "superuser")
WATCH = AccessRule("watch", Role.ADMIN)


def _api_rules(method: str, level: AccessLevel, *names: str) -> dict[str, AccessRule]:
    """Return the rules for API operations with these URL names, as in `_api_rules("GET", "watch", "job")`."""
    return {f"{API_NAMESPACE}:{name}": AccessRule(level, level, method) for name in names}


def _model_rules(model: str, rule: AccessRule, *steps: str) -> dict[str, AccessRule]:
    return {f"admin:{model}_{step}": rule for step in steps}


READ_VIEWS = ("changelist", "change", "history")
# URLs that Django creates even for models never added or deleted manually.
ADD_DELETE_VIEWS = ("add", "delete")
PITR_VIEWS = (
    *("pitr-enable", "pitr-server", "pitr-transactions", "pitr-recover", "pitr-settings"),
    *("pitr-base-backup", "pitr-resume", "pitr-routine", "pitr-drill", "pitr-disable", "pitr-delete"),
)

URL_RULES: dict[str, AccessRule] = {
    # The user's own account and session
    **dict.fromkeys(("admin:login", "admin:logout", "login-link"), ANYBODY),
    **dict.fromkeys(("admin:password_change", "admin:password_change_done"), ANYBODY),
    **dict.fromkeys(("account", "end-other-sessions", "tokens", "revoke-token"), ANYBODY),
    **dict.fromkeys(("login-code", "2fa"), ANYBODY),
    "wipe-my-data": ADMINISTER,
    **dict.fromkeys(("sso-login", "sso-callback", "sso-link", "sso-unlink"), ANYBODY),
    # The Overview and Django's built-in views
    **dict.fromkeys(("admin:index", "admin:app_list", "admin:autocomplete", "admin:jsi18n"), VIEW),
    # The Jobs and Settings pages
    **dict.fromkeys(("job-list", "report", "settings"), VIEW),
    **dict.fromkeys(("start-restore", "restore-guide"), OPERATE),
    "restore-clones": ADMINISTER,
    "manual": VIEW,
    "dismiss-checklist": ANYBODY,
    # Databases
    **_model_rules("jobs_database", VIEW, *READ_VIEWS, "overview", "backups", "schedules"),
    **_model_rules("jobs_database", ANYBODY, "dismiss-lock-note"),
    **_model_rules("jobs_database", OPERATE, "backup", "backup_many", "back-up-at-once", "restore", "test"),
    **_model_rules("jobs_database", ADMINISTER, "add", "delete", "discover", "wipe"),
    # Backups
    **_model_rules("jobs_backupjob", VIEW, *READ_VIEWS),
    **_model_rules("jobs_backupjob", OPERATE, "cancel", "rerun", "pin", "copy", "verify", "restore"),
    **_model_rules("jobs_backupjob", OPERATE, "contents", "drill", "seen"),
    **_model_rules("jobs_backupjob", ADMINISTER, "add", "delete", "delete_many", "destroy_many"),
    **_model_rules("jobs_backupjob", ADMINISTER, "delete-for-good", "take-back"),
    "download-backup": OPERATE,
    # Restores, migrations and repairs
    **_model_rules("jobs_restorejob", VIEW, *READ_VIEWS),
    **_model_rules("jobs_migrationjob", VIEW, *READ_VIEWS),
    **_model_rules("jobs_restorejob", OPERATE, "cancel", "rerun", "again", "undo", "redo"),
    **_model_rules("jobs_restorejob", ADMINISTER, "drop", "forget", "delete_many", *ADD_DELETE_VIEWS),
    **_model_rules("jobs_migrationjob", OPERATE, "add", "cancel", "rerun", "again", "undo", "redo"),
    **_model_rules("jobs_migrationjob", ADMINISTER, "drop", "forget", "delete", "delete_many"),
    **_model_rules("jobs_restorejob", ADMINISTER, "drop_copy", "switch_over"),
    **_model_rules("jobs_migrationjob", ADMINISTER, "drop_copy", "switch_over"),
    **dict.fromkeys(("repair-new", "repair-apply", "repair-rows", "repair-skipped"), OPERATE),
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
    **_model_rules("jobs_storage", ADMINISTER, "lost", "undo_lost"),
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
    # Teams. `jobs.access.teams` checks the role in the team that the page is about.
    **dict.fromkeys(("team", "switch-team"), ANYBODY),
    "teams": AccessRule(Role.VIEWER, "superuser"),
    "delete-team": SUPERUSER_ONLY,
    "move-database": ADMINISTER,
    # Point-in-time recovery
    **dict.fromkeys(("pitr-list", "pitr-dismiss", "pitr-dismiss-job", *PITR_VIEWS), SUPERUSER_ONLY),
    "history-new": SUPERUSER_ONLY,
    # The instance
    "self-backup": SUPERUSER_ONLY,
    # Health checks and monitoring
    **dict.fromkeys(("health", "ready", "status", "metrics"), VIEW),
    # Live updates
    **dict.fromkeys(("events", "job"), WATCH),
    # The HTTP API: one `_api_rules` entry for each operation
    **_api_rules("GET", "watch", "list-jobs", "get-job"),
    **_api_rules("GET", Role.VIEWER, "get-report"),
    **_api_rules("POST", "back up", "start-backup"),
    **_api_rules("GET", "watch", "list-backups", "get-backup"),
    **_api_rules("PATCH", Role.OPERATOR, "edit-backup"),
    **_api_rules("DELETE", Role.ADMIN, "delete-backup"),
    **_api_rules("POST", Role.OPERATOR, "pin-backup", "unpin-backup", "start-drill"),
    **_api_rules("POST", Role.OPERATOR, "check-restore", "start-restore"),
    **_api_rules("POST", Role.OPERATOR, "check-migration", "start-migration"),
    **_api_rules("POST", Role.OPERATOR, "start-repair", "apply-repair", "list-repair-rows"),
    **_api_rules("GET", Role.OPERATOR, "get-repair-samples", "get-repair-skipped-rows"),
    **_api_rules("POST", Role.ADMIN, "start-clone-repair"),
    **_api_rules("GET", Role.OPERATOR, "get-clone-repair"),
    **_api_rules("POST", Role.OPERATOR, "cancel-job", "rerun-job", "undo-job", "redo-job"),
    **_api_rules("POST", Role.ADMIN, "undelete-backup", "drop-previous", "switch-over"),
    **_api_rules("GET", "watch", "list-databases"),
    **_api_rules("GET", Role.VIEWER, "list-storages", "list-schedules", "list-channels"),
    **_api_rules("GET", Role.VIEWER, *(f"get-{kind}" for kind in RESOURCE_KINDS)),
    **_api_rules("POST", Role.ADMIN, *(f"create-{kind}" for kind in RESOURCE_KINDS)),
    **_api_rules("PATCH", Role.ADMIN, *(f"update-{kind}" for kind in RESOURCE_KINDS)),
    **_api_rules("DELETE", Role.ADMIN, *(f"delete-{kind}" for kind in RESOURCE_KINDS)),
    **_api_rules("POST", Role.OPERATOR, "test-database", "test-storage", "test-channel", "run-schedule"),
    **_api_rules("POST", Role.ADMIN, "declare-lost", "undo-lost"),
    **_api_rules("GET", Role.VIEWER, "list-teams", "get-team"),
    **_api_rules("POST", "superuser", "create-team"),
    **_api_rules("PATCH", Role.ADMIN, "update-team"),
    **_api_rules("DELETE", "superuser", "delete-team"),
    **_api_rules("PUT", Role.ADMIN, "set-member"),
    **_api_rules("DELETE", Role.ADMIN, "remove-member"),
    **_api_rules("POST", Role.ADMIN, "move-database"),
    **_api_rules("GET", "superuser", "list-pitr-servers", "get-pitr-server", "list-recovery-points"),
    **_api_rules("POST", "superuser", "check-pitr", "enable-pitr", "disable-pitr", "start-base-backup"),
    **_api_rules("POST", "superuser", "start-pitr-drill", "check-recovery", "start-recovery"),
    **_api_rules("GET", "superuser", "list-transactions"),
    **_api_rules("POST", "superuser", "search-transactions"),
    **_api_rules("POST", "superuser", "start-row-history"),
    **_api_rules("GET", "superuser", "get-row-history"),
    **_api_rules("POST", "superuser", "resume-incrementals"),
    **_api_rules("PATCH", "superuser", "update-pitr-server"),
    **_api_rules("DELETE", "superuser", "delete-pitr-server"),
}

# Exceptions to the rule in `is_personal`.
TEAM_VIEWS = frozenset(
    {"tokens", "revoke-token", "dismiss-checklist", "admin:jobs_database_dismiss-lock-note"}
)
PERSONAL_VIEWS = frozenset({"wipe-my-data", "teams"})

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
        if token_of(user) is None and _rule_for(request).method:
            return unauthorized(request, "Send an API token in the header `Authorization: Bearer <token>`.")
        if not isinstance(user, User) or not user.is_active:
            return None
        needed = required_level(request)
        return None if _has_level(user, needed) else forbidden_response(request, user, needed)


def may_open(user: User, view: str) -> bool:
    """Return whether the user's role allows a GET request to the URL with this name."""
    return _has_level(person_of(user) if _is_personal_view(view) else user, URL_RULES.get(view, VIEW).read)


def is_personal(request: HttpRequest) -> bool:
    """Return whether the request concerns the person or the instance, whatever team the session is in."""
    return request.resolver_match is not None and _is_personal_view(request.resolver_match.view_name)


def _is_personal_view(view: str) -> bool:
    is_about_no_owner = URL_RULES.get(view) in (ANYBODY, SUPERUSER_ONLY)
    return view in PERSONAL_VIEWS or (is_about_no_owner and view not in TEAM_VIEWS)


def _has_level(user: User, needed: AccessLevel) -> bool:
    if isinstance(needed, Role):
        return has_role(user, needed)
    if needed == "superuser":
        return user.is_superuser
    return may_back_up(user) if needed == "back up" else user.is_active


def _rule_for(request: HttpRequest) -> AccessRule:
    match = request.resolver_match
    if match is None:
        return VIEW
    if match.namespace == API_NAMESPACE:
        # Django reports the name of a path's first operation, whatever the method.
        for name in _names_on_same_path().get(match.view_name, ()):
            if name in URL_RULES and URL_RULES[name].method == request.method:
                return URL_RULES[name]
    rule = URL_RULES.get(match.view_name, VIEW)
    return VIEW if rule.method else rule


@cache
def _names_on_same_path() -> dict[str, list[str]]:
    """Return, for each URL name of the API, the names of all operations on its path."""
    by_path: dict[str, list[str]] = {}
    for entry in get_resolver().namespace_dict[API_NAMESPACE][1].url_patterns:
        if isinstance(entry, URLPattern):
            by_path.setdefault(str(entry.pattern), []).append(f"{API_NAMESPACE}:{entry.name}")
    return {name: names for names in by_path.values() for name in names}


def required_level(request: HttpRequest) -> AccessLevel:
    """Return the access level that the request requires."""
    match = request.resolver_match
    name = match.view_name if match is not None else ""
    rule = _rule_for(request)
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
    lacking = needed if isinstance(needed, Role) else None if needed == "superuser" else Role.OPERATOR
    if request.path_info.startswith("/api/") or token_of(user) is not None:
        return json_error(request, 403, "forbidden", refusal_message(user, lacking))
    required, role = "a pgbr superuser" if lacking is None else lacking.phrase, role_of(user)
    context: dict[str, Any] = {
        "required": required,
        "role": role.phrase,
        "may": ROLE_DESCRIPTIONS[role],
        "lacking": lacking,
    }
    if (team := team_of(user)) is not None:
        context |= {"team": team.name, "may": ROLE_DESCRIPTIONS[role].replace("the user's own", "the team's")}
    return render(request, "users/role_needed.html", context, status=403)
