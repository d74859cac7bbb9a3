"""Replace the command-line flags in a message with the labels that the forms use for the same options.

Job errors, pre-flight findings and validation errors reach both the terminal and the browser. They name
options as flags in backticks, such as `--no-owner` or `--mode new --as NAME`. The forms take their labels
from the same option lists and constants, so a message always names what the user sees on the page.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache

from jobs.migrate.dump_options import DUMP_PREFIX
from jobs.pgtools.dump.options import FIELDS
from jobs.pgtools.options import Field
from jobs.pgtools.restore.options import PRESET_LABELS, RESTORE_FIELDS

FLAGS = re.compile(r"`--([^`\n]{1,200})`")
PLACEHOLDER = re.compile(r"[A-Z]+")
# The text of a choice is its name, optionally followed by an explanation.
EXPLANATION = re.compile(r"[:;,] | \(")

# Labels and choices of the restore and migration forms that are not in the option lists.
MODE_LABEL = "Restore mode"
TARGET_NAME_LABEL = "Target database name"
PRIVATE_KEY_LABEL = "Private key"
TRANSFER_LABEL = "Transfer method"
AUTOMATIC = ""
_OPTION_LABELS = {field.name: field.label for field in RESTORE_FIELDS}
MODE_CHOICES = {
    AUTOMATIC: "Automatic (recommended): replace the selected tables, or the database if none are selected",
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


@dataclass(frozen=True)
class _Control:
    """A form control. `implied` is the value that its flag stands for, as with `--staged`."""

    label: str
    choices: Mapping[str, str] = field(default_factory=dict)
    implied: str = ""
    suffix: str = ""

    def describe(self, value: str) -> str:
        value = value or self.implied
        if not value or PLACEHOLDER.fullmatch(value):
            return f"“{self.label}”{self.suffix}"
        name = EXPLANATION.split(self.choices[value])[0] if value in self.choices else value
        return f"“{self.label}: {name}”{self.suffix}"


def with_labels(message: str | None, queue: str = "") -> str:
    """Return the message as plain text, with the known flags replaced by their labels in quotes.

    Backticks that contain anything else, such as a command, are left alone. pg_dump and pg_restore share
    many flags, which are read as dump options if `queue` is "backup" and as restore options otherwise.
    """
    controls = _controls(dump_first=queue == "backup")

    def replace(match: re.Match[str]) -> str:
        flags = [flag.replace("=", " ", 1).partition(" ") for flag in match[1].split(" --")]
        if not all(name in controls for name, _, _ in flags):
            return match[0]
        return " and ".join(controls[name].describe(value) for name, _, value in flags)

    return FLAGS.sub(replace, str(message or ""))


@cache
def _controls(*, dump_first: bool) -> dict[str, _Control]:
    """Return the form control of each flag, keyed by the flag without its leading dashes."""
    dump = _option_controls(FIELDS, {})
    restore = _option_controls(RESTORE_FIELDS, MISSING_ROLES_CHOICES)
    migration = _option_controls(FIELDS, {}, DUMP_PREFIX)
    target = {
        "mode": _Control(MODE_LABEL, MODE_CHOICES),
        "preset": _Control("Preset", PRESET_LABELS),
        "as": _Control(TARGET_NAME_LABEL),
        "into": _Control("Database"),
        "key-file": _Control(PRIVATE_KEY_LABEL),
        "staged": _Control(TRANSFER_LABEL, TRANSFER_METHODS, STAGED),
    }
    return migration | target | (restore | dump if dump_first else dump | restore)


def _option_controls(
    options: tuple[Field, ...], choices: Mapping[str, str], prefix: str = ""
) -> dict[str, _Control]:
    suffix = " (dump option)" if prefix else ""
    controls = {}
    for option in options:
        label = option.label
        for name in filter(None, (option.option, option.alias)):
            controls[prefix + name] = _Control(label, choices if option.choices else {}, suffix=suffix)
            if option.kind in ("switch", "either"):
                off = "Off" if option.kind == "switch" else "No"
                controls[f"no-{prefix}{name}"] = _Control(label, implied=off, suffix=suffix)
    return controls
