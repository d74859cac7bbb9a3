"""The names of commands: which one runs, which one is suggested, and each one's short help."""

import shlex

import pytest

from pgbr.command_names import entry_of, module_of, split_name, suggest
from pgbr.command_parsers import load_command, short_help
from pgbr.command_table import ENTRIES

WITH_PARSER = [entry for entry in ENTRIES if entry.name != "web"]


def parser_of(name):
    return load_command(name).create_parser("pgbr", name)


@pytest.mark.parametrize(
    ("line", "module", "arguments"),
    [
        ("backup shop", "enqueue_backup", ["shop"]),
        ("backup list", "enqueue_backup", ["list"]),
        ("backup pin --label x", "enqueue_backup", ["pin", "--label", "x"]),
        ("backup pin 5f3c", "pin_backup", ["5f3c"]),
        ("backups shop", "list_backups", ["shop"]),
        ("backups list pin", "list_backups", ["pin"]),
        ("pitr base_backup my_shop", "enqueue_base_backup", ["my_shop"]),
        ("list-backups --json", "list_backups", ["--json"]),
        ("enqueue_backup list", "enqueue_backup", ["list"]),
        ("embedded_db stop", "embedded_db", ["stop"]),
        ("encrypt-storage nas", "encrypt_storage", ["nas"]),
    ],
)
def test_a_command_line_names_one_command(line, module, arguments):
    name, rest = split_name(line.split())

    assert (module_of(name), rest) == (module, arguments)


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("list databases", "database list"),
        ("schedules --json", "schedule list"),
        ("db ls", "database list"),
        ("token create deploy", "token add"),
        ("cancel 5f3c", "job cancel"),
        ("transactions shop", "pitr transactions"),
        ("revert shop", "repair"),
        ("lsit_jobs", "job list"),
    ],
)
def test_a_guess_gets_the_right_suggestion(line, meant):
    assert meant in suggest(line.split())


@pytest.mark.parametrize("entry", WITH_PARSER, ids=lambda entry: entry.name)
def test_help_fits_a_screen_and_opens_with_a_valid_example(entry, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    parser = parser_of(entry.name)
    lines = short_help(parser, entry).splitlines()

    assert lines[1] == f"example: pgbr {entry.name} {entry.example}".rstrip()
    assert len(lines) <= 45
    assert set(entry.common.split()) <= set(parser._option_string_actions)
    assert "--pythonpath" not in "".join(lines)
    assert "--pythonpath" in parser.format_help()
    parser.parse_args(shlex.split(entry.example))


@pytest.mark.parametrize("entry", [entry for entry in ENTRIES if entry.waits], ids=lambda entry: entry.name)
def test_only_the_new_name_waits_by_default(entry):
    example = shlex.split(entry.example)

    assert parser_of(entry.name).parse_args(example).wait
    assert not parser_of(entry.name).parse_args([*example, "--no-wait"]).wait
    assert entry_of(entry.module) is entry
    assert not parser_of(entry.module).parse_args(example).wait
