"""Advice names flags on the command line and the forms' labels in the browser."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.template.loader import render_to_string
from django.utils.html import strip_tags

from dashboard.management.commands import enqueue_migration, enqueue_repair, enqueue_restore
from dashboard.pages.backups.forms import DumpForm
from dashboard.pages.common.command_controls import CONTROLS
from dashboard.pages.common.option_labels import MODE_CHOICES, TRANSFER_METHODS, with_labels
from dashboard.pages.migrate.forms import MigrationTargetForm
from dashboard.pages.pitr.recovery_form import RecoveryForm, RecoveryOptionsForm
from dashboard.pages.restore.forms import RestoreOptionsForm
from jobs.kinds import BACKUP, RECOVERY, RESTORE
from jobs.migrate.dump_options import DUMP_OPTIONS, migration_dump_flags, prefix_dump_flags
from jobs.models import BackupJob, RestoreJob
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.options import BY_NAME, FIELDS
from pgbr.postgres.restore.options import MODES, RESTORE_FIELDS
from pgbr.util.references import options_named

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
        ("--as NAME", "“{name}”"),
        ("--mode", "“{mode}”"),
        ("--key-file", "“Private key”"),
    ],
)
def test_command_line_flags_in_messages_become_form_labels(flags: str, shown: str) -> None:
    assert with_labels(f"Use `{flags}`.") == f"Use {shown.format(**LABELS, **TARGET_LABELS)}."


@pytest.mark.parametrize(
    ("flag", "label", "choice"),
    [
        *((f"--mode {mode}", TARGET_LABELS["mode"], MODE_CHOICES[mode]) for mode in MODES),
        ("--staged", TARGET_LABELS["way"], TRANSFER_METHODS["staged"]),
        ("--missing-roles skip", LABELS["missing_roles"], RestoreOptionsForm.words["skip"]),
    ],
)
def test_flag_value_in_a_message_becomes_the_short_label_of_the_form_choice(
    flag: str, label: str, choice: str
) -> None:
    name = with_labels(f"`{flag}`").removeprefix(f"“{label}: ").removesuffix("”")
    assert choice.startswith(name)
    assert 1 <= len(name.split()) <= 5


def test_form_label_for_a_flag_depends_on_the_job_kind() -> None:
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
def test_flag_to_label_conversion_leaves_commands_and_unknown_flags_unchanged(message: str) -> None:
    assert with_labels(message) == message


@pytest.mark.parametrize(
    ("message", "shown"),
    [
        ("Then run `pgbr pitr drill 'a b'`.", "Then use “Run a drill” on the page of the server a b."),
        ("Run `pgbr storage declare-lost --host h`.", "Use “Declare host h lost” on the storage's page."),
        ("Enter it on its page, or run `pgbr database add`.", "Enter it on its page."),
        (
            "Use `--allow-unlimited-wal`.",
            "Use “Allow unlimited WAL” in the server's settings.",
        ),
        ("Wait, or run `pgbr runworker`.", "Wait, or run `pgbr runworker`."),
    ],
)
def test_a_command_becomes_the_control_that_does_the_same(message: str, shown: str) -> None:
    assert with_labels(message) == shown


def test_every_control_that_replaces_a_command_exists() -> None:
    root = Path(settings.BASE_DIR)
    paths = [
        *root.glob("templates/**/*.html"),
        *root.glob("dashboard/pages/**/*.py"),
        *root.glob("dashboard/resources/*.py"),
        root / "dashboard/health/problem_kinds.py",
        root / "jobs/pitr/setup/options.py",
    ]
    source = "".join(path.read_text() for path in paths if path.name != "command_controls.py")
    names = {re.split(": | {", label)[0] for label, _ in CONTROLS.values()}
    assert {name for name in names if not re.search(rf'[">}}|:,]{name}[" <{{,]', source)} == set()


def test_templates_show_no_message_without_converting_its_flags_and_commands() -> None:
    message = r"\{\{ (?:\w+\.)*(?:\w+_)?(?:error|remedy|warning|blocker|refusal|reason|failure)[| ][^}]*"
    # These show no job's or service's advice, or are about a file that is applied in a shell.
    exempt = re.compile(r"users/|teams/|notifications/|report")
    folder, raw = Path(settings.BASE_DIR, "templates"), []
    for path in folder.rglob("*.html"):
        if not exempt.search(str(path.relative_to(folder))):
            shown = re.findall(message, path.read_text())
            raw += [each for each in shown if not re.search(r"\|(labels|codes|with_sql|yesno)", each)]
    assert raw == []


def test_option_forms_show_no_flags() -> None:
    for form in (DumpForm(), RestoreOptionsForm()):
        assert "--" not in strip_tags(render_to_string("common/options.html", {"options": form}))


def test_job_page_shows_flags_as_form_labels_and_escapes_other_text() -> None:
    text = "<b>x</b> `--role <i>` `--table`"
    for row, label in (
        (RestoreJob(kind=RESTORE), LABELS["tables"]),
        (BackupJob(kind=BACKUP), BY_NAME["tables"].label),
    ):
        row.status, row.error, row.warnings = "failed", text, [text]
        page = render_to_string("common/job_state.html", {"row": row})
        assert page.count(f"&lt;i&gt;” “{label}”") == 2
        assert not re.search("<b>|<i>|`", page)


def test_option_errors_appear_at_their_field_and_use_form_labels() -> None:
    form = RestoreOptionsForm({"disable_triggers": "on"})
    (error,) = form.errors["disable_triggers"]
    assert f"“{LABELS['data_only']}”" in error

    (error,) = DumpForm({"tables": "a.b.c.d"}).errors["tables"]
    assert str(error).startswith("'a.b.c.d'")


def test_migration_errors_name_dump_options_with_the_dump_prefix() -> None:
    with pytest.raises(InvalidFlags, match="`--dump-lock-wait-timeout` must") as raised:
        migration_dump_flags({"lock_wait_timeout": -1}, staged=False)
    assert raised.value.problems == [str(raised.value)]

    flags = [*(field.flag for field in DUMP_OPTIONS), "--no-large-objects --table"]
    advice = prefix_dump_flags(" ".join(f"`{flag}`" for flag in flags))
    assert all("dump-" in flag for flag in advice.split())
    assert set(advice.replace("`", "").split()) <= accepted_flags(enqueue_migration)
    assert prefix_dump_flags(advice) == advice
    assert prefix_dump_flags("`pg_dump --table a`, `--staged`") == "`pg_dump --table a`, `--staged`"


def test_restore_and_repair_advice_names_only_flags_that_their_commands_take() -> None:
    def files_in(*packages: str) -> set[Path]:
        return {path for one in packages for path in Path(settings.BASE_DIR, one).rglob("*.py")}

    def flags_in(paths: set[Path]) -> set[str]:
        texts = [text for path in paths for text in messages_in(path)]
        return {f"--{option.name}" for text in texts for option in options_named(text)}

    repair = files_in("jobs/repair/engine")
    restore = files_in("jobs/restore", "jobs/undo", "pgbr/postgres/restore", "pgbr/postgres/dumpfiles/script")
    assert len(flags_in(restore)) > 20
    assert flags_in(restore) <= accepted_flags(enqueue_restore)
    assert "--skip-conflicts" in flags_in(repair) <= accepted_flags(enqueue_repair)


def test_recovery_advice_names_only_controls_of_the_recovery_form() -> None:
    flags = [*(field.flag for field in RESTORE_FIELDS), "--mode", "--preset", "--as", "--into", "--key-file"]
    advice = with_labels(" ".join(f"`{flag}`" for flag in flags), "recovery")
    fields = RecoveryOptionsForm().fields | RecoveryForm.base_fields
    assert "--" not in advice
    assert set(re.findall("“(.*?)”", advice)) <= {field.label for field in fields.values()} | {"Preset"}


def test_a_failed_recovery_names_the_options_as_its_form_does() -> None:
    row = RestoreJob(kind=RECOVERY, status="failed", recovery={}, error="Use `--no-owner` or `--mode new`.")
    page = render_to_string("common/job_state.html", {"row": row})
    assert "Use “No owners” or “Scope: The whole database" in page


def accepted_flags(module: Any) -> set[str]:
    return set(module.Command().create_parser("pgbr", "command")._option_string_actions)


def messages_in(path: Path) -> list[str]:
    """Return the string literals of a module, without its docstrings."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    literals = (node for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return [node.value for node in literals if isinstance(node.value, str)]
