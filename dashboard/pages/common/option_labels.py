"""The options in a message, named with the labels that the forms use for them.

The forms take their labels from the same option lists and constants, so a message always names what the user
sees on the page.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache

from dashboard.pages.common.command_controls import with_controls
from dashboard.pages.common.local_times import localize_message
from jobs.migrate.dump_options import DUMP_PREFIX
from jobs.repair.engine.planning.policy import CHOICES
from pgbr.postgres.dump.options import FIELDS
from pgbr.postgres.options import Field
from pgbr.postgres.restore.options import PRESET_LABELS, RESTORE_FIELDS
from pgbr.util.private_text import reveal
from pgbr.util.references import Option, Reference, render

# Labels and choices of the restore and migration forms that are not in the option lists.
MODE_LABEL = "Restore mode"
TARGET_NAME_LABEL = "Target database name"
PRIVATE_KEY_LABEL = "Private key"
TRANSFER_LABEL = "Transfer method"
RECOVERY_SETTINGS_LABEL = "Settings for the temporary server"
AUTOMATIC = ""
_OPTION_LABELS = {field.name: field.label for field in RESTORE_FIELDS}
MODE_CHOICES = {
    AUTOMATIC: "Automatic: replace the selected tables, or the database if none are selected",
    "replace": "Replace: restore to a temporary database, then swap it in. The previous one is kept for Undo",
    "new": "New database: create one with the source's settings. It is dropped if the restore fails",
    "empty": "Empty database: restore into an existing empty database, by default in a single transaction",
    "existing": (
        "Existing database: restore the selected tables in place. To restore a whole backup this way, select "
        f"“{_OPTION_LABELS['clean']}” or “{_OPTION_LABELS['data_only']}” under Advanced"
    ),
}
MISSING_ROLES_CHOICES = {
    "refuse": "Refuse: do not start the restore",
    "create": "Create: copy the roles from the source",
    "skip": "Skip: restore without owners and privileges",
}
STREAM, STAGED = "stream", "staged"
TRANSFER_METHODS = {
    STREAM: "Stream: pipe pg_dump into pg_restore, in parallel where possible, without storing the dump",
    STAGED: "Staged: dump to the worker's disk, then restore, both in parallel. Needs disk space",
}
RECOVERY_MODE_LABEL = "Scope"
RECOVERY_MODES = {
    "existing": (
        "Selected tables, into the live database. Other tables are not changed, and Undo is available"
    ),
    "new": "The whole database, as a new database. Existing databases are not changed",
    "replace": "The whole database, replacing the live one. The previous one is kept for Undo",
    "empty": "The whole database, into an existing empty one. The role does not need CREATEDB",
}
REPAIR_LABELS = {
    "from": "Backup",
    "before": "Just before",
    "until": "End of the period",
    "table": "Tables",
    "column": "Columns",
    "where": "Filter",
    "where-new": "Filter by new values",
    "exact-values": "Use filter values exactly as typed",
    "only": "Kinds of change",
    **{choice.flag: choice.label for choice in CHOICES.values()},
}
HISTORY_LABELS = REPAIR_LABELS | {
    "search": "Search for",
    "table": "Table",
    "column": "Changed columns",
    "since": "From",
    "until": "To",
    "limit": "Limit",
}


@dataclass(frozen=True)
class _Control:
    """A form control. `implied` is the value that its flag stands for, as with `--staged`.

    The text of a choice is its name, optionally followed by `separator` and an explanation.
    """

    label: str
    choices: Mapping[str, str] = field(default_factory=dict)
    implied: str = ""
    suffix: str = ""
    separator: str = ": "

    def describe(self, option: Option) -> str:
        value = option.chosen or self.implied
        name = self.choices[value].partition(self.separator)[0] if value in self.choices else value
        return f"“{self.label}: {name}”{self.suffix}" if value else f"“{self.label}”{self.suffix}"


def with_labels(message: str | None, form: str = "") -> str:
    """Return the message as plain text, with options and commands as labels in quotes, and in local time.

    `form` is the label of a job kind. pg_dump and pg_restore share many flags, which are read as dump
    options for "backup" and as restore options otherwise.
    """
    controls = _controls(dump_first=form == "backup")
    if form.startswith("repair"):
        controls = controls | {"table": _Control(REPAIR_LABELS["table"]), "at": _Control("Time")}
    elif form == "row history":
        controls = controls | {name: _Control(label) for name, label in HISTORY_LABELS.items()}

    def describe(reference: Reference) -> str | None:
        if reference.words or not all(name in controls for name, _ in reference.options):
            return None
        if form == "recovery":
            return _describe_for_recovery(reference, controls)
        return " and ".join(controls[option.name].describe(option) for option in reference.options)

    # Only an answer to the user's own request still has private parts. Stored messages have lost them.
    labeled = render(with_controls(reveal(str(message or ""))), describe)
    return localize_message(labeled)


def _describe_for_recovery(reference: Reference, controls: Mapping[str, _Control]) -> str:
    """Describe options for the recovery form, which has its own labels for the mode and the tables."""
    own = dict(controls)
    own["mode"] = _Control(RECOVERY_MODE_LABEL, RECOVERY_MODES, separator=". ")
    own["table"] = _Control("Tables")
    # The form's recovery into an empty database runs in a single transaction by default.
    implied = Option("single-transaction") if Option("mode", "empty") in reference.options else None
    options = [option for option in reference.options if option != implied]
    return " and ".join(own[option.name].describe(option) for option in options)


@cache
def _controls(*, dump_first: bool) -> dict[str, _Control]:
    """Return the form control of each flag, keyed by the flag without its leading dashes."""
    dump = _option_controls(FIELDS, {})
    restore = _option_controls(RESTORE_FIELDS, MISSING_ROLES_CHOICES)
    migration = _option_controls(FIELDS, {}, DUMP_PREFIX)
    target = {
        "mode": _Control(MODE_LABEL, MODE_CHOICES),
        "preset": _Control("Preset", PRESET_LABELS),
        "accept": _Control("Accept"),
        "as": _Control(TARGET_NAME_LABEL),
        "into": _Control("Database"),
        "key-file": _Control(PRIVATE_KEY_LABEL),
        "reset-recovery-setting": _Control(RECOVERY_SETTINGS_LABEL),
        "allow-unlimited-wal": _Control("Allow unlimited WAL", suffix=" in the server's settings"),
        "staged": _Control(TRANSFER_LABEL, TRANSFER_METHODS, STAGED),
    }
    repair = {name: _Control(label) for name, label in (HISTORY_LABELS | REPAIR_LABELS).items()}
    return repair | migration | target | (restore | dump if dump_first else dump | restore)


def _option_controls(
    options: tuple[Field, ...], choices: Mapping[str, str], prefix: str = ""
) -> dict[str, _Control]:
    suffix = " (dump option)" if prefix else ""
    controls = {}
    for option in options:
        label, name = option.label, option.option
        controls[prefix + name] = _Control(label, choices if option.choices else {}, suffix=suffix)
        if option.kind in ("switch", "either"):
            off = "Off" if option.kind == "switch" else "No"
            controls[f"no-{prefix}{name}"] = _Control(label, implied=off, suffix=suffix)
    return controls
