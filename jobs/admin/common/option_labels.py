"""Replace the command-line flags in a message with the labels that the forms use for the same options.

Job errors, pre-flight findings and validation errors reach both the terminal and the browser. They name
options as flags in backticks, such as `--no-owner` or `--mode new --as NAME`. The labels are read from the
option lists and the forms, so a message always names what the user sees on the page.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache

from jobs.migrate.dump_options import DUMP_PREFIX
from jobs.pgtools.dump.options import FIELDS
from jobs.pgtools.options import Field
from jobs.pgtools.restore.options import RESTORE_FIELDS

FLAGS = re.compile(r"`--([^`\n]{1,200})`")
PLACEHOLDER = re.compile(r"[A-Z]+")
# The text of a choice is its name, optionally followed by an explanation.
EXPLANATION = re.compile(r"[:;,] | \(")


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
    # These forms use `with_labels` themselves, through `OptionForm`.
    from jobs.admin.backups.forms import DumpForm
    from jobs.admin.migrate.forms import STAGED, TRANSFER_METHODS, MigrationTargetForm
    from jobs.admin.restores.forms import MODE_CHOICES, KeyForm, RestoreOptionsForm

    dump = _option_controls(FIELDS, DumpForm.words)
    restore = _option_controls(RESTORE_FIELDS, RestoreOptionsForm.words)
    migration = _option_controls(FIELDS, DumpForm.words, DUMP_PREFIX)
    labels = {name: str(control.label) for name, control in MigrationTargetForm.base_fields.items()}
    target = {
        "mode": _Control(labels["mode"], MODE_CHOICES),
        "as": _Control(labels["name"]),
        "key-file": _Control(str(KeyForm.base_fields["private_key"].label)),
        "staged": _Control(labels["way"], TRANSFER_METHODS, STAGED),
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
