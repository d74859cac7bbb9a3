"""The help texts of `pgbr` and `pgbr web`, and the error for an unknown command. None needs settings."""

from __future__ import annotations

from pgbr import __version__
from pgbr.invocation import command

GROUPS = {
    "Getting started": {
        "run": "Run the web server and one worker until Ctrl-C",
        "demo": "Back up, restore and compare a sample database",
        "doctor": "Check the installation and explain how to fix problems",
        "completion": "Print the completion script for bash or zsh",
    },
    "Databases and storages": {
        "add_database": "Add a database",
        "list_databases": "List the databases and their last backup",
        "edit_database": "Change a database's connection or settings",
        "delete_database": "Remove a database from pgbr, and keep its backups",
        "discover": "Find and add the databases on a server",
        "add_storage": "Add a directory or an S3-compatible bucket",
        "list_storages": "List the storages and their last test",
        "edit_storage": "Change a storage's settings or credentials",
        "delete_storage": "Remove an unused storage from pgbr",
        "encrypt_storage": "Encrypt new backups in a storage, or generate a key",
        "import_storage": "Import existing backups from a storage",
        "declare_lost": "Stop using a lost storage or host, or reverse that",
        "abandon_deletions": "Abandon the pending deletions of a lost storage",
    },
    "Backup and restore": {
        "enqueue_backup": "Back up a database",
        "enqueue_restore": "Restore a backup or a dump file",
        "enqueue_migration": "Copy a database to another server or major version",
        "switch_over": "Point a migrated database at its new server",
        "enqueue_repair": "Revert a transaction, or bring back rows or a column",
        "enqueue_clone_repair": "Preview a repair from a provider's clone",
        "undo_restore": "Undo a restore, a migration or a repair",
        "drill": "Test a backup by restoring it into a temporary instance",
        "verify": "Check stored backups against their checksums",
    },
    "Point-in-time recovery": {
        "enable_pitr": "Enable point-in-time recovery for a database's server",
        "disable_pitr": "Disable point-in-time recovery and drop its slot",
        "pitr_status": "Show the recovery windows, lag and problems",
        "list_recovery_points": "List the drops and truncations found in the WAL",
        "list_transactions": "List large transactions, or search the WAL for any",
        "enqueue_recovery": "Recover a database or table to a point in time",
        "recover_server": "Recover a whole server into a data directory",
        "enqueue_base_backup": "Take a base backup for point-in-time recovery",
        "drill_pitr": "Test a recovery in a temporary instance",
        "resume_incrementals": "Take incrementals again after a failed drill",
        "dismiss_recovery": "Dismiss the warning about an earlier recovery",
    },
    "Stored backups": {
        "list_backups": "List the most recent backups",
        "download_backup": "Download a backup and verify its checksum",
        "pin_backup": "Protect a backup from deletion and expiry",
        "unpin_backup": "Remove a backup's pin",
        "edit_backup": "Change a backup's label or expiry date",
        "delete_backup": "Move a backup to the trash, or delete it permanently",
        "undelete_backup": "Restore a backup from the trash",
    },
    "Schedules": {
        "add_schedule": "Add a backup schedule",
        "add_self_backup": "Schedule backups of pgbr's metadata database",
        "list_schedules": "List the schedules and their health",
        "edit_schedule": "Change, enable or disable a schedule",
        "delete_schedule": "Delete a schedule, and keep its backups",
        "run_schedule": "Run a schedule now",
        "prune": "Apply the retention policies now",
    },
    "Notification channels": {
        "add_channel": "Add an email, webhook or Apprise channel",
        "list_channels": "List the channels and their delivery status",
        "edit_channel": "Change, enable, disable or test a channel",
        "delete_channel": "Delete a channel",
    },
    "Configuration files": {
        "export_config": "Print the configured objects as a TOML file",
        "apply_config": "Apply a configuration file and show the changes",
    },
    "Jobs": {
        "list_jobs": "List the most recent jobs",
        "wait_job": "Wait for a job and print its result",
        "cancel_job": "Cancel a queued or running job",
        "rerun_job": "Run a job again",
        "report": "Report the backups and drills of a period",
    },
    "Users": {
        "login_link": "Print a one-time link that sets a password and logs in",
        "reset_2fa": "Remove a second factor after a device is lost",
        "createsuperuser": "Create a superuser",
        "changepassword": "Change a user's password",
        "create_token": "Create an API token and print it",
        "list_tokens": "List the API tokens and their last use",
        "revoke_token": "Revoke an API token",
        "axes_reset": "Clear all login lockouts",
    },
    "Teams": {
        "add_team": "Create a team",
        "list_teams": "List the teams and their members",
        "rename_team": "Rename a team",
        "delete_team": "Delete a team, and give its objects to a new owner",
        "set_member": "Add a user to a team, or change their role",
        "remove_member": "Remove a user from a team",
        "move_database": "Move databases into or out of a team",
    },
    "Server administration": {
        "web": "Run the production web server",
        "runworker": "Run a worker",
        "migrate": "Create or update the tables of pgbr's metadata database",
        "embedded_db": "Start, stop, inspect or upgrade the embedded PostgreSQL",
        "pgtools": "List, install or upgrade PostgreSQL's programs",
        "rotate_encryption_key": "Re-encrypt stored credentials with the new master key",
    },
}
LISTED_COMMANDS = [name for group in GROUPS.values() for name in group]
# Former names that still work. Each has a module that imports the current command.
ALIASES = ("seal_storage", "adopt_storage", "give_up_deletions")
# The other installed apps that have commands. These run, but most are of no use to pgbr's users.
OTHER_APPS = (
    "django.core",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.staticfiles",
    "axes",
    "allauth.account",
)
# Without a URL, loading the settings would create PGBR_HOME and its keys. Help and completion never connect.
UNUSED_DATABASE_URL = "postgresql://unused.invalid/unused"


def overview() -> str:
    width = max(map(len, LISTED_COMMANDS))
    lines = [
        f"pgbr {__version__} backs up, restores and migrates PostgreSQL databases.",
        "",
        f"Usage: {command('COMMAND [OPTIONS]')}",
    ]
    for title, group in GROUPS.items():
        lines += ["", f"{title}:", *(f"  {name:<{width}}  {summary}" for name, summary in group.items())]
    return "\n".join([*lines, "", f"Run `{command('COMMAND --help')}` for the options of a command."])


def web_help() -> str:
    return f"""\
usage: {command("web")} [--bind HOST:PORT] [GUNICORN OPTIONS]

Run the production web server (Gunicorn) until SIGTERM or SIGINT. Run
`{command("migrate")}` first, and `{command("runworker")}` to process jobs.

options:
  -b, --bind HOST:PORT  the address to listen on (default: 127.0.0.1:8000)

All other options are passed to Gunicorn. Leave --workers and --threads unset:
pgbr derives the number of threads from SSE_MAX_CLIENTS."""


def exists(name: str) -> bool:
    """Return whether pgbr has a command called `name`, without loading the settings."""
    if name in LISTED_COMMANDS or name in ALIASES:
        return True
    from importlib import import_module

    from django.core.management import find_commands

    return any(name in find_commands(f"{import_module(app).__path__[0]}/management") for app in OTHER_APPS)


def unknown_command_message(name: str) -> str:
    """Return the error message for a command that does not exist."""
    from difflib import get_close_matches

    # "backup" is a better match for enqueue_backup than its edit distance suggests.
    similar = [listed for listed in LISTED_COMMANDS if name in listed.split("_")]
    similar = similar or get_close_matches(name, LISTED_COMMANDS)
    suggestion = f" Did you mean {similar[0]}?" if similar else ""
    return f"Unknown command: {name!r}.{suggestion}\nRun `{command('--help')}` for the list of commands."
