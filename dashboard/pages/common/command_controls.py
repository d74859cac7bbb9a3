"""The commands in a message, named as the controls that do the same on a page."""

from __future__ import annotations

import re

from pgbr.util.references import Reference, parse

# The control that replaces a command with exactly these options: its label, and whose page has it. `{}`
# stands for the value of the last option. Other commands have no page, and stay as they are.
CONTROLS = {
    "add_database": ("Add database", ""),
    "add_schedule": ("Add a schedule", ""),
    "add_self_backup": ("Schedule metadata backups", ""),
    "cancel_job": ("Cancel", "job"),
    "declare_lost": ("Declare lost", "storage"),
    "declare_lost --host": ("Declare host {} lost", "storage"),
    "declare_lost --undo": ("Use storage again", "storage"),
    "disable_pitr": ("Disable", "server"),
    "disable_pitr --slot-dropped": ("Mark as dropped", "server"),
    "dismiss_recovery": ("Dismiss", ""),
    "drill": ("Run drill", "backup"),
    "drill_pitr": ("Run a drill", "server"),
    "edit_database --sslmode": ("TLS mode", ""),
    "edit_schedule --accept": ("Edit", "schedule"),
    "edit_schedule --refresh": ("Edit", "schedule"),
    "edit_schedule --refresh-sql": ("Edit", "schedule"),
    "edit_schedule --rerun-failed": ("Edit", "schedule"),
    "enable_pitr": ("Enable point-in-time recovery", "database"),
    "enable_pitr --no-enable --recovery-setting": ("Settings for the temporary server: {}", "server"),
    "enable_pitr --no-incrementals": ("Incremental backup schedule: blank", "server"),
    "enable_pitr --recovery-setting": ("Settings for the temporary server: {}", ""),
    "enable_pitr --storage": ("Enable", "server"),
    "encrypt_storage --delete-keys": ("Delete stored private keys", "storage"),
    "encrypt_storage --disable": ("Disable encryption", "storage"),
    "encrypt_storage --keep": ("Change keys", "storage"),
    "encrypt_storage --key-file": ("Enable encryption", "storage"),
    "encrypt_storage --key-file --keep": ("Change keys", "storage"),
    "enqueue_base_backup": ("Take a base backup", "server"),
    "enqueue_recovery": ("Recover to a time", "server"),
    "enqueue_repair --at": ("Repair rows", ""),
    "list_jobs": ("Jobs", ""),
    "list_preview_rows": ("Choose rows", "job"),
    "list_recovery_points": ("Recovery points", "server"),
    "list_transactions": ("Large transactions", "server"),
    "pitr_status": ("Point-in-time recovery", ""),
    "rerun_job --yes": ("Re-run", "job"),
    "resume_incrementals": ("Resume incrementals", "server"),
    "row_history": ("Show history", ""),
    "row_history --table": ("Show history", ""),
    "run_schedule": ("Run now", "schedule"),
    "undo_restore": ("Undo", "job"),
    "undo_restore --drop": ("Drop", "job"),
    "wait_job": ("Rows to repair", "job"),
}
# As in "Store it on the storage's page, or run `...`", which has already named the page.
ALTERNATIVE = re.compile(r",? or (?:run|use|with) \Z")
VERBS = {"run ": "use ", "Run ": "Use "}


def with_controls(message: str) -> str:
    """Return the message with its commands as labels in quotes, except those that repeat a page's way."""
    shown = ""
    for part in parse(message):
        control = _describe(part) if isinstance(part, Reference) else None
        if control is None:
            shown += str(part)
        elif alternative := ALTERNATIVE.search(shown):
            shown = shown[: alternative.start()]
        else:
            shown = shown[:-4] + VERBS.get(shown[-4:], shown[-4:]) + control
    return shown


def _describe(reference: Reference) -> str | None:
    key = " ".join([*reference.words[:1], *(f"--{option.name}" for option in reference.options)])
    # An undo of a given job is recommended only when the page's own has taken too long.
    if key not in CONTROLS or (key == "undo_restore" and reference.words[1:]):
        return None
    label, owner = CONTROLS[key]
    if reference.options:
        label = label.format(reference.options[-1].value)
    if not owner:
        return f"“{label}”"
    if reference.words[1:]:
        return f"“{label}” on the page of the {owner} {reference.words[1]}"
    return f"“{label}” on the {owner}'s page"
