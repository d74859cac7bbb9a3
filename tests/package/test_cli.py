"""The entry point: help, version, unknown commands, and the name of the command in messages."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from django.core.management import get_commands
from django.template.loader import render_to_string

from dashboard.health.doctor import run
from dashboard.management.base import PgbrCommand, Refused
from pgbr import __version__, help_text, invocation
from pgbr.command_table import ENTRIES
from tests.workers import CHECKOUT

APPS = ("jobs", "schedules", "dashboard")


@pytest.fixture
def manage(tmp_path):
    """Run manage.py on a new instance, and check afterwards that it created no state."""

    def run(*arguments, python="python", **environment):
        environment |= {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
        environment |= {"PGBR_HOME": str(tmp_path / "home"), "DATABASE_URL": ""}
        argv = [python, "manage.py", *arguments]
        return subprocess.run(
            argv, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False
        )

    yield run
    assert not (tmp_path / "home").exists()


def test_help_fits_a_screen_and_names_every_command(manage):
    output = manage("--help", PGBR_COMMAND="pgbr").stdout
    documented = {entry.module for entry in ENTRIES}
    ours = {name for name, app in get_commands().items() if app in APPS}

    assert len(output.splitlines()) <= 45
    assert max(map(len, output.splitlines())) <= 80
    assert {word for entry in ENTRIES for word in entry.name.split()} <= set(re.findall(r"[\w-]+", output))
    assert documented - ours == {"web", "createsuperuser", "changepassword", "axes_reset"}
    assert ours <= documented
    assert manage().stdout == manage("help").stdout == manage("--help").stdout


@pytest.mark.parametrize("arguments", [["pitr"], ["pitr", "--help"], ["help", "pitr"]])
def test_a_noun_alone_lists_its_commands(manage, arguments):
    done = manage(*arguments)

    assert done.returncode == 0
    assert re.search(r"^  pitr transactions +Find the transaction", done.stdout, re.MULTILINE)


def test_unlisted_django_commands_are_still_accepted():
    assert "flush" in get_commands()
    assert [name for name in get_commands() if not help_text.exists(name)] == []


@pytest.mark.parametrize("arguments", [["--version"], ["version"], ["list_jobs", "--version"]])
def test_version_option_and_command_print_pgbrs_version(manage, arguments):
    assert manage(*arguments).stdout == f"pgbr {__version__}\n"


@pytest.mark.parametrize(
    "arguments",
    [["list_jobs", "--help"], ["help", "job", "list"], ["job", "list", "--help-all"], ["web", "-h"]],
)
def test_help_for_a_command_creates_no_state(manage, arguments):
    done = manage(*arguments)

    assert done.returncode == 0, done.stderr
    assert re.match(r"usage: python manage\.py (list_jobs|job list|web) ", done.stdout)


@pytest.mark.parametrize(("typed", "meant"), [("docter", "doctor"), ("databases", "database list")])
def test_an_unknown_command_gets_a_suggestion(manage, typed, meant):
    done = manage(typed)

    assert done.returncode == 1
    assert f"Did you mean `python manage.py {meant}`?\nRun `python manage.py --help`" in done.stderr


@pytest.mark.parametrize("words", [["add"], ["add", "shop", "--url", "x"], ["create", "shop"]])
def test_a_verb_without_its_noun_gets_the_usual_commands(manage, words):
    assert (
        "Did you mean `python manage.py database add` or `python manage.py schedule add`"
        in manage(*words).stderr
    )


def test_usage_text_shows_the_command_as_it_was_invoked(manage):
    python = os.path.relpath(sys.executable, CHECKOUT)

    assert f"Usage: {python} manage.py COMMAND" in manage(python=python).stdout
    assert "Usage: wrapper COMMAND" in manage(PGBR_COMMAND="wrapper").stdout


@pytest.mark.parametrize(
    ("program", "words", "setting"),
    [
        ("manage.py", "doctor", "WORKER_CONCURRENCY"),
        ("-mpgbr", "run", "TRASH_DAYS"),
        ("-mpgbr", "runworker", "LOG_LEVEL"),
        ("-mpgbr", "status", "BASE_URL"),
        ("-mpgbr", "job list --help", "EMAIL_URL"),
        ("manage.py", "list_jobs", "DATABASE_URL"),
        ("manage.py", "import_storage", "DEBUG"),
        ("manage.py", "shell -c pass", "STALE_SECONDS"),
        ("-mpgbr", "web", "WORKER_CONCURRENCY"),
        ("-mpgbr", "web", "LOG_LEVEL"),
    ],
)
def test_an_invalid_setting_is_one_line_that_names_it(tmp_path, program, words, setting):
    environment = {"PGBR_HOME": str(tmp_path), "DATABASE_URL": help_text.UNUSED_DATABASE_URL, setting: "x"}
    environment["GUNICORN_CMD_ARGS"] = "--bind=127.0.0.1:0"
    argv = [sys.executable, program, *words.split()]

    done = subprocess.run(argv, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False)

    assert re.fullmatch(f"{setting}.*\n", done.stderr), done.stderr
    assert done.returncode == 2


def test_a_missing_settings_file_is_an_error(manage):
    done = manage("list_jobs", PGBR_ENV_FILE="/nowhere/pgbr.env")

    assert done.returncode == 2
    assert done.stderr.startswith("The settings file /nowhere/pgbr.env cannot be read")


@pytest.mark.parametrize(
    ("typed", "shown"),
    [
        ("pgbr", "pgbr"),
        (".venv/bin/python manage.py", ".venv/bin/python manage.py"),
        ("/home/ada/venv/bin/python '/home/ada/my code/manage.py'", "python manage.py"),
    ],
)
def test_pages_name_the_command_without_absolute_paths(monkeypatch, typed, shown):
    monkeypatch.setenv(invocation.COMMAND_VARIABLE, typed)

    assert f"<code>{shown} doctor</code>" in render_to_string("500.html")


def test_no_message_hardcodes_manage_py_or_make_commands():
    assumes = re.compile(r"manage\.py \w|`make (run|demo|setup)`")
    found = [
        str(path) for path in (CHECKOUT / "templates").rglob("*.html") if assumes.search(path.read_text())
    ]
    for path in (path for package in ("pgbr", *APPS) for path in (CHECKOUT / package).rglob("*.py")):
        if not assumes.search(source := path.read_text()):
            continue
        nodes = list(ast.walk(ast.parse(source)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        texts = [
            str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings
        ]
        found += filter(assumes.search, texts)

    assert found == ["The sample of `make demo`, version 1"]  # a stored marker, never shown


def test_doctor_reports_the_version():
    first = next(run.run_checks())

    assert (first.title, first.detail) == ("version", f"pgbr {__version__}")


def test_refused_command_prints_its_error_with_the_prefix_refused(capsys, transactional_db):
    """Django prints the name of the exception's class, and scripts may match it."""

    class Command(PgbrCommand):
        requires_system_checks = ()

        def handle(self, **_):
            raise Refused("No.")

    with pytest.raises(SystemExit):
        Command().run_from_argv(["pgbr", "example"])
    assert capsys.readouterr().err == "Refused: No.\n"


def test_a_suggestion_comes_with_a_whole_command(manage):
    assert "Example: python manage.py repair shop --" in manage("revert", "shop").stderr


@pytest.mark.parametrize("word", ["search", "find"])
def test_a_search_leads_to_the_history(manage, word):
    assert "Example: python manage.py history shop --search " in manage(word, "Ann").stderr


@pytest.mark.parametrize("words", [["user", "add"], ["user", "create", "ada"], ["add", "user"]])
def test_adding_a_user_leads_to_the_dashboard(manage, words):
    assert "open Settings > Users in the dashboard" in manage(*words).stderr
