"""Every command that pgbr documents: its name, the Django command that implements it, and its short help.

Django's name for a command, such as `list_databases`, always works too. `pgbr.command_names` looks names up.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Entry:
    """A command. `module` is its name in Django, and `example` has the arguments of a typical call.

    `common` lists the options that `--help` shows. Without it, those are all of the command's own options.
    `waits` makes it wait for its job, but only under `name`, because scripts expect `module` to return.
    """

    name: str
    module: str
    summary: str
    example: str = ""
    common: str = ""
    waits: bool = False


EVERYDAY = (
    Entry("status", "status", "Show what each database would lose now, and all problems", "shop"),
    Entry(
        "backup",
        "enqueue_backup",
        "Back up a database",
        "shop --label 'before the release'",
        "--storage --label --pin --expire-days --table --schema-only --jobs",
        waits=True,
    ),
    Entry("backups", "list_backups", "List the backups of one or all databases", "shop"),
    Entry(
        "restore",
        "enqueue_restore",
        "Restore a backup or a dump file, whole or single tables",
        "latest:shop --into shop --as shop_copy",
        "--file --into --as --table --key-file --check",
        waits=True,
    ),
    Entry(
        "recover",
        "enqueue_recovery",
        "Recover a database or table to a point in time",
        "shop --at '10 minutes ago' --into shop --as shop_copy",
        "--at --before --as --table --into --key-file --check",
        waits=True,
    ),
    Entry(
        "history",
        "row_history",
        "Show how rows changed, and in which transactions",
        "shop --search ann@example.com",
        "--search --table --where --where-new --column --only --since --until --ids",
        waits=True,
    ),
    Entry(
        "repair",
        "enqueue_repair",
        "Revert a mistake in place, and keep everything written since",
        "shop --from latest --table orders --preview",
        "--transaction --from --at --until --table --column --where --preview --apply",
        waits=True,
    ),
    Entry("undo", "undo_restore", "Undo a restore, a migration or a repair", "5f3c1a2e"),
    Entry("logs", "logs", "Print a job's timeline, log and result", "5f3c1a2e"),
    Entry("report", "report", "Report the backups and restore tests of a period", "--since '90 days ago'"),
)

DATABASE = (
    Entry(
        "database add",
        "add_database",
        "Add a database",
        "shop --url postgresql://pgbr@db.example.com/shop",
        "--url --sslmode --ca-file --ssh --no-check",
    ),
    Entry("database list", "list_databases", "List the databases and their last backup"),
    Entry(
        "database edit",
        "edit_database",
        "Change a database's connection or settings",
        "shop --protected",
        "--url --rename --storage --protected --target-only --unset",
    ),
    Entry("database delete", "delete_database", "Remove a database from pgbr, and keep its backups", "shop"),
    Entry("database discover", "discover", "Find and add the databases on a server", "shop --all"),
    Entry(
        "database migrate",
        "enqueue_migration",
        "Copy a database to another server or major version",
        "--from shop --to new-server --as shop",
        "--from --to --as --preset --missing-roles --check",
        waits=True,
    ),
    Entry("database switch-over", "switch_over", "Point a database at its new server", "5f3c1a2e"),
    Entry(
        "database repair-from-clone",
        "enqueue_clone_repair",
        "Preview a repair from a provider's clone",
        "shop --table orders",
        waits=True,
    ),
    Entry("database transfer", "move_database", "Move databases into or out of a team", "shop --to-team web"),
)

BACKUPS = (
    Entry("backups list", "list_backups", "List the backups of one or all databases", "shop"),
    Entry(
        "backups download",
        "download_backup",
        "Download a backup and verify its checksum",
        "latest:shop --output shop.dump",
    ),
    Entry("backups drill", "drill", "Test a backup by restoring it", "latest:shop", waits=True),
    Entry("backups verify", "verify", "Check stored backups against their checksums", "--all"),
    Entry("backups pin", "pin_backup", "Protect a backup from deletion and expiry", "latest:shop"),
    Entry("backups unpin", "unpin_backup", "Remove a backup's pin", "5f3c1a2e"),
    Entry("backups edit", "edit_backup", "Change a backup's label or expiry", "5f3c1a2e --expire-days 30"),
    Entry("backups delete", "delete_backup", "Move a backup to the trash, or delete it", "5f3c1a2e"),
    Entry("backups undelete", "undelete_backup", "Restore a backup from the trash", "5f3c1a2e"),
)

SCHEDULE = (
    Entry(
        "schedule add",
        "add_schedule",
        "Add a backup schedule",
        "nightly --database shop --cron '0 2 * * *' --keep-daily 7",
        "--database --cron --timezone --storage --keep-last --keep-daily --keep-monthly --drill-days",
    ),
    Entry("schedule list", "list_schedules", "List the schedules and their health", "shop"),
    Entry(
        "schedule edit",
        "edit_schedule",
        "Change, enable or disable a schedule",
        "nightly --keep-daily 14",
        "--enable --disable --cron --storage --keep-last --keep-daily --keep-monthly --unset",
    ),
    Entry("schedule delete", "delete_schedule", "Delete a schedule, and keep its backups", "nightly"),
    Entry("schedule run", "run_schedule", "Run a schedule now", "nightly", waits=True),
    Entry("schedule prune", "prune", "Apply the retention policies now", "--dry-run"),
    Entry("schedule add-metadata", "add_self_backup", "Schedule backups of pgbr's metadata database"),
)

STORAGE = (
    Entry(
        "storage add",
        "add_storage",
        "Add a directory, bucket, container or SFTP server",
        "vault --provider aws --region eu-central-1 --bucket backups --access-key-id KEY",
        "--directory --provider --endpoint --region --bucket --access-key-id --secret-file --ssh",
    ),
    Entry("storage list", "list_storages", "List the storages and their last test"),
    Entry(
        "storage edit",
        "edit_storage",
        "Change a storage's settings or credentials",
        "vault --secret-file secret.txt",
        "--rename --access-key-id --secret-file --extend-locks --unset",
    ),
    Entry("storage delete", "delete_storage", "Remove an unused storage from pgbr", "vault"),
    Entry("storage encrypt", "encrypt_storage", "Encrypt new backups in a storage", "vault --new-key"),
    Entry("storage import", "import_storage", "Import existing backups from a storage", "vault --dry-run"),
    Entry("storage declare-lost", "declare_lost", "Stop using a lost storage or host", "vault"),
    Entry("storage abandon-deletions", "abandon_deletions", "Abandon a storage's pending deletions", "vault"),
)

PITR = (
    Entry(
        "pitr enable",
        "enable_pitr",
        "Enable point-in-time recovery for a database's server",
        "shop --max-retained-wal 10GB",
        "--keep-days --storage --second-storage --max-retained-wal --check",
    ),
    Entry("pitr disable", "disable_pitr", "Disable point-in-time recovery and drop its slot", "shop"),
    Entry("pitr status", "pitr_status", "Show the recovery windows, lag and problems", "shop"),
    Entry(
        "pitr transactions",
        "list_transactions",
        "Find the transaction of a mistake",
        "shop --since '1 hour ago' --table orders --only deleted",
        "--since --until --table --only --min-rows",
    ),
    Entry("pitr points", "list_recovery_points", "List the drops and truncations found in the WAL", "shop"),
    Entry("pitr routine", "routine_changes", "Mark a change as routine, or take that back", "shop"),
    Entry("pitr drill", "drill_pitr", "Test a recovery in a temporary instance", "shop", waits=True),
    Entry("pitr base-backup", "enqueue_base_backup", "Take a base backup now", "shop", waits=True),
    Entry(
        "pitr recover-server",
        "recover_server",
        "Recover a whole server into a data directory",
        "shop --at latest --to /srv/recovered",
    ),
    Entry("pitr resume-incrementals", "resume_incrementals", "Resume them after a failed drill", "shop"),
    Entry("pitr dismiss", "dismiss_recovery", "Dismiss the warning about an earlier recovery", "5f3c1a2e"),
)

JOB = (
    Entry("job list", "list_jobs", "List the most recent jobs", "shop --status failed"),
    Entry("job wait", "wait_job", "Wait for a job and print its result", "5f3c1a2e"),
    Entry("job rows", "list_preview_rows", "List and search the rows of a preview", "5f3c1a2e --search ada"),
    Entry("job skipped-rows", "download_skipped_rows", "Save the rows that a repair skipped", "5f3c1a2e"),
    Entry("job cancel", "cancel_job", "Cancel a queued or running job", "5f3c1a2e"),
    Entry("job rerun", "rerun_job", "Run a job again", "5f3c1a2e", waits=True),
)

CHANNEL = (
    Entry(
        "channel add",
        "add_channel",
        "Add an email, webhook or Apprise channel",
        "on-call --address ops@example.com --test",
        "--address --address-file --event --database --test",
    ),
    Entry("channel list", "list_channels", "List the channels and their delivery status"),
    Entry(
        "channel edit",
        "edit_channel",
        "Change, enable, disable or test a channel",
        "on-call --test",
        "--enable --disable --address --event --test --unset",
    ),
    Entry("channel delete", "delete_channel", "Delete a channel", "on-call"),
)

CONFIG = (
    Entry("config export", "export_config", "Print the configured objects as a TOML file"),
    Entry("config apply", "apply_config", "Apply a configuration file", "pgbr.toml --dry-run"),
)

USER = (
    Entry("user login-link", "login_link", "Print a link that sets a password and logs in", "--user ada"),
    Entry("user add-superuser", "createsuperuser", "Create a superuser", "--username ada"),
    Entry("user password", "changepassword", "Change a user's password", "ada"),
    Entry("user reset-2fa", "reset_2fa", "Remove a second factor after a device is lost", "--user ada"),
    Entry("user unlock-all", "axes_reset", "Clear all login lockouts"),
)

TOKEN = (
    Entry("token add", "create_token", "Create an API token and print it", "deploy --role backup"),
    Entry("token list", "list_tokens", "List the API tokens and their last use"),
    Entry("token revoke", "revoke_token", "Revoke an API token", "deploy"),
)

TEAM = (
    Entry("team add", "add_team", "Create a team", "web --admin ada"),
    Entry("team list", "list_teams", "List the teams and their members"),
    Entry("team rename", "rename_team", "Rename a team", "web storefront"),
    Entry("team delete", "delete_team", "Delete a team, and hand over its objects", "web --to-user ada"),
    Entry("team set-member", "set_member", "Add a member, or change their role", "web ada --role operator"),
    Entry("team remove-member", "remove_member", "Remove a user from a team", "web ada"),
)

INSTALLATION = (
    Entry("run", "run", "Run the dashboard and one worker until Ctrl-C"),
    Entry("demo", "demo", "Back up, restore and repair a sample database"),
    Entry("doctor", "doctor", "Check the installation and explain how to fix problems"),
    Entry("web", "web", "Run the production web server", "--bind 127.0.0.1:8000"),
    Entry("runworker", "runworker", "Run a worker", "--concurrency 2"),
    Entry("migrate", "migrate", "Create or update the tables of pgbr's metadata database", common="--plan"),
)

TOOLS = (
    Entry("completion", "completion", "Print the completion script for bash or zsh", "bash"),
    Entry("embedded-db", "embedded_db", "Start, stop, inspect or upgrade the embedded PostgreSQL", "status"),
    Entry("pgtools", "pgtools", "List, install or upgrade PostgreSQL's programs", "install 17"),
    Entry("rotate-encryption-key", "rotate_encryption_key", "Re-encrypt secrets with the new master key"),
)

# The title and the commands of each noun.
SUBJECTS = {
    "database": ("Databases", DATABASE),
    "backups": ("Stored backups", BACKUPS),
    "schedule": ("Schedules", SCHEDULE),
    "storage": ("Storages", STORAGE),
    "pitr": ("Point-in-time recovery", PITR),
    "job": ("Jobs", JOB),
    "channel": ("Notifications", CHANNEL),
    "config": ("Configuration files", CONFIG),
    "user": ("Users", USER),
    "token": ("API tokens", TOKEN),
    "team": ("Teams", TEAM),
}
GROUPS = {"Everyday commands": EVERYDAY, **dict(SUBJECTS.values()), "Installation": INSTALLATION + TOOLS}
ENTRIES = [entry for group in GROUPS.values() for entry in group]
