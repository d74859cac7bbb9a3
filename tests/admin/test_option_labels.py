"""Advice names flags on the command line and the forms' labels in the browser."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.template.loader import render_to_string

from jobs.admin.backups.forms import DumpForm
from jobs.admin.common.option_labels import FLAGS, MODE_CHOICES, TRANSFER_METHODS, with_labels
from jobs.admin.migrate.forms import MigrationTargetForm
from jobs.admin.restores.forms import RestoreOptionsForm
from jobs.management.commands import enqueue_migration, enqueue_restore
from jobs.migrate.dump_options import DUMP_OPTIONS, prefix_dump_flags
from jobs.migrate.processor import migration_dump_flags
from jobs.models import BackupJob, RestoreJob
from jobs.pgtools.dump.options import BY_NAME, FIELDS
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.restore.options import MODES, RESTORE_FIELDS

LABELS = {field.name: field.label for field in RESTORE_FIELDS}
TARGET_LABELS = {name: field.label for name, field in MigrationTargetForm.base_fields.items()}


@pytest.mark.parametrize(
    ("flags", "shown"),
    [
        ("--no-owner", "“{no_owner}”"),
        ("--no-owner --no-privileges", "“{no_owner}” and “{no_privileges}”"),
        ("--table PATTERN", "“{tables}”"),
        ("--jobs 1", "“{jobs}: 1”"),
        ("--jobs=1", "“{jobs}: 1”"),
        ("--no-single-transaction", "“{single_transaction}: No”"),
        ("--no-exit-on-error", "“{exit_on_error}: Off”"),
        ("--continue-on-error", "“{accept_errors}”"),
        ("--accept-errors", "“{accept_errors}”"),
        ("--as NAME", "“{name}”"),
        ("--mode", "“{mode}”"),
        ("--key-file", "“Private key”"),
    ],
)
def test_flags_become_labels(flags: str, shown: str) -> None:
    assert with_labels(f"Use `{flags}`.") == f"Use {shown.format(**LABELS, **TARGET_LABELS)}."


@pytest.mark.parametrize(
    ("flag", "label", "choice"),
    [
        *((f"--mode {mode}", TARGET_LABELS["mode"], MODE_CHOICES[mode]) for mode in MODES),
        ("--staged", TARGET_LABELS["way"], TRANSFER_METHODS["staged"]),
        ("--missing-roles skip", LABELS["missing_roles"], RestoreOptionsForm.words["skip"]),
    ],
)
def test_a_choice_is_named_without_its_explanation(flag: str, label: str, choice: str) -> None:
    name = with_labels(f"`{flag}`").removeprefix(f"“{label}: ").removesuffix("”")
    assert choice.startswith(name)
    assert 1 <= len(name.split()) <= 5


def test_shared_flags_follow_the_kind_of_job() -> None:
    for field in FIELDS:
        label = field.label
        assert with_labels(f"`{field.flag}`", "backup") == f"“{label}”"
        assert with_labels(f"`--dump-{field.option}`", "migration") == f"“{label}” (dump option)"
    assert with_labels("`--enable-row-security`", "restore") == f"“{LABELS['enable_row_security']}”"


@pytest.mark.parametrize(
    "message",
    [
        "Run `pgbr undo_restore 7 --redo`.",
        "`--unknown`",
        "`--clean --unknown`",
        "pg_dump --clean",
        "`--clean",
    ],
)
def test_other_text_is_unchanged(message: str) -> None:
    assert with_labels(message) == message


def test_a_job_page_shows_labels_and_escapes_the_rest() -> None:
    text = "<b>x</b> `--role <i>` `--table`"
    for row, label in ((RestoreJob(), LABELS["tables"]), (BackupJob(), BY_NAME["tables"].label)):
        row.status, row.error, row.warnings = "failed", text, [text]
        page = render_to_string("includes/job_state.html", {"row": row})
        assert page.count(f"&lt;i&gt;” “{label}”") == 2
        assert not re.search("<b>|<i>|`", page)


def test_form_errors_name_labels_next_to_the_field() -> None:
    form = RestoreOptionsForm({"disable_triggers": "on"})
    (error,) = form.errors["disable_triggers"]
    assert f"“{LABELS['data_only']}”" in error

    (error,) = DumpForm({"tables": "a.b.c.d"}).errors["tables"]
    assert str(error).startswith("'a.b.c.d'")


def test_a_migration_names_the_dump_flags_that_its_command_takes() -> None:
    with pytest.raises(InvalidFlags, match="`--dump-lock-wait-timeout` must") as raised:
        migration_dump_flags({"lock_wait_timeout": -1}, staged=False)
    assert raised.value.problems == [str(raised.value)]

    flags = [*(field.flag for field in DUMP_OPTIONS), "--no-large-objects --table"]
    advice = prefix_dump_flags(" ".join(f"`{flag}`" for flag in flags))
    assert all("dump-" in flag for flag in advice.split())
    assert set(advice.replace("`", "").split()) <= accepted_flags(enqueue_migration)
    assert prefix_dump_flags(advice) == advice
    assert prefix_dump_flags("`pg_dump --table a`, `--staged`") == "`pg_dump --table a`, `--staged`"


def test_restore_advice_names_only_flags_that_exist_and_have_a_label() -> None:
    spans = {
        match[0]
        for package in ("restore", "pgtools/restore", "pgtools/script")
        for path in Path(settings.BASE_DIR, "jobs", package).rglob("*.py")
        for text in messages_in(path)
        for match in FLAGS.finditer(text)
    }
    assert len(spans) > 20
    assert [span for span in spans if with_labels(span) == span] == []
    assert set(re.findall(r"--[a-z-]+", " ".join(spans))) <= accepted_flags(enqueue_restore)


def accepted_flags(module: Any) -> set[str]:
    return set(module.Command().create_parser("pgbr", "command")._option_string_actions)


def messages_in(path: Path) -> list[str]:
    """Return the string literals of a module, without its docstrings."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    literals = (node for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return [node.value for node in literals if isinstance(node.value, str)]
