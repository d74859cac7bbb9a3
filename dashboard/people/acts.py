"""The role required for each URL of the site.

`dashboard.people.guard` uses only these tables. An unlisted request that changes something requires the admin
role.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from jobs.roles import Role

Level = Role | Literal["superuser"]


@dataclass(frozen=True)
class Rule:
    """The level required for a URL: `look` for safe methods such as GET, and `act` for all others."""

    look: Level
    act: Level


ANYBODY = Rule(Role.VIEWER, Role.VIEWER)
LOOK = Rule(Role.VIEWER, Role.ADMIN)
OPERATE = Rule(Role.OPERATOR, Role.OPERATOR)
ADMINISTER = Rule(Role.ADMIN, Role.ADMIN)
MANAGE = Rule("superuser", "superuser")


def _of(model: str, rule: Rule, *steps: str) -> dict[str, Rule]:
    return {f"admin:{model}_{step}": rule for step in steps}


READ = ("changelist", "change", "history")
# URLs that Django creates even for models never added or deleted manually.
KEPT_BY_DJANGO = ("add", "delete")
WRITING = ("restorejob", "migrationjob")

RULES: dict[str, Rule] = {
    # The user's own account and session
    **dict.fromkeys(("admin:login", "admin:logout", "login-link"), ANYBODY),
    **dict.fromkeys(("admin:password_change", "admin:password_change_done"), ANYBODY),
    **dict.fromkeys(("account", "end-other-sessions"), ANYBODY),
    "wipe-my-data": ADMINISTER,
    # The Overview and Django's built-in views
    **dict.fromkeys(("admin:index", "admin:app_list", "admin:autocomplete", "admin:jsi18n"), LOOK),
    # Databases
    **_of("jobs_database", LOOK, *READ),
    **_of("jobs_database", OPERATE, "backup", "backup_many", "back-up-at-once", "restore", "test"),
    **_of("jobs_database", ADMINISTER, "add", "delete", "discover", "wipe"),
    # Backups
    **_of("jobs_backupjob", LOOK, *READ),
    **_of("jobs_backupjob", OPERATE, "cancel", "rerun", "pin", "copy", "verify", "restore", "contents"),
    **_of("jobs_backupjob", OPERATE, "drill", "seen"),
    **_of("jobs_backupjob", ADMINISTER, "add", "delete", "delete_many", "destroy_many"),
    **_of("jobs_backupjob", ADMINISTER, "delete-for-good", "take-back"),
    "download-backup": OPERATE,
    # Restores and migrations
    **{name: rule for model in WRITING for name, rule in _of(f"jobs_{model}", LOOK, *READ).items()},
    **_of("jobs_restorejob", OPERATE, "cancel", "rerun", "again", "undo", "redo"),
    **_of("jobs_restorejob", ADMINISTER, "drop", "forget", "delete_many", *KEPT_BY_DJANGO),
    **_of("jobs_migrationjob", OPERATE, "add", "cancel", "rerun", "again", "undo", "redo"),
    **_of("jobs_migrationjob", ADMINISTER, "drop", "forget", "delete", "delete_many"),
    # Uploads
    **_of("jobs_upload", LOOK, *READ),
    **_of("jobs_upload", OPERATE, "add", "keep", "restore", "contents", "delete", "delete_many"),
    "uploads": Rule(Role.VIEWER, Role.OPERATOR),
    "upload": OPERATE,
    # Schedules
    **_of("schedules_schedule", LOOK, *READ, "reading"),
    **_of("schedules_schedule", OPERATE, "run"),
    **_of("schedules_schedule", ADMINISTER, "add", "edit", "enable", "clone", "delete", "preview"),
    # Storages
    **_of("jobs_storage", LOOK, *READ),
    **_of("jobs_storage", OPERATE, "test"),
    **_of("jobs_storage", ADMINISTER, "add", "delete", "sweep", "give_up", "seal", "forget_keys"),
    # Notifications
    **_of("jobs_notificationtarget", LOOK, *READ),
    **_of("jobs_notificationtarget", OPERATE, "test"),
    **_of("jobs_notificationtarget", ADMINISTER, *KEPT_BY_DJANGO),
    # The queue, workers, activity
    **_of("jobs_queuedjob", LOOK, *READ),
    **_of("jobs_queuedjob", OPERATE, "cancel"),
    **_of("jobs_queuedjob", ADMINISTER, *KEPT_BY_DJANGO),
    **_of("jobs_workerprocess", LOOK, *READ, *KEPT_BY_DJANGO),
    **_of("jobs_activityevent", LOOK, *READ, *KEPT_BY_DJANGO),
    **_of("jobs_activityevent", ADMINISTER, "clear"),
    # Accounts
    **_of("auth_user", MANAGE, *READ, *KEPT_BY_DJANGO, "link", "hand_over"),
    # The instance
    "self-backup": MANAGE,
    # Health checks and monitoring
    **dict.fromkeys(("health", "ready", "status", "metrics"), LOOK),
}

# Roles for changelist actions, keyed by (model, action). Unlisted actions require the admin role.
ACTIONS: dict[tuple[str, str], Role] = {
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


def of_action(model: str, action: str) -> Role:
    """Return the role required for a changelist action. `model` has the form "jobs_database"."""
    return ACTIONS.get((model, action), Role.ADMIN)
