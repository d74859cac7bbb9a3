"""Messages name options and commands in one notation, which every interface can render."""

from __future__ import annotations

import ast
import re
import time
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from django.conf import settings

from dashboard.api.messages import in_api_terms
from dashboard.pages.common.option_labels import with_labels
from jobs.migrate.dump_options import prefix_dump_flags
from pgbr.command_table import ENTRIES
from pgbr.util.references import Option, Reference, options_named, parse

# Options that no form has, or whose messages only the API and commands show.
WITHOUT_LABEL = {"at", "allow-unlimited-wal", "match-underscores"}
# The API does not have these operations, or has just failed at them (`undo_restore`).
SHELL_ONLY = {
    "abandon_deletions", "add_self_backup", "dismiss_recovery", "doctor", "embedded_db", "import_storage",
    "login_link", "migrate", "pgtools", "recover_server", "rerun_job", "run", "runworker", "undo_restore",
    "verify",
}  # fmt: skip
# No page does these. Their messages give a command on every page.
WITHOUT_PAGE = {
    "abandon_deletions", "doctor", "embedded_db", "import_storage", "login_link", "migrate", "pgtools",
    "recover_server", "run", "runworker", "verify",
}  # fmt: skip
# These modules are about pgbr's accounts, or have patterns for PostgreSQL's own messages.
SUPERUSER_IS_CLEAR = re.compile(
    r"accounts/(sso|ownership)|pages/users|access/(teams|tokens)|_teams?\.py|list_tokens|login_link|"
    r"management/base|config/apply|models/|drill/failures|restore/causes|dump/privileges|"
    r"client/quoted_values|"
    r"templates/(users|teams|403)"
)
STORED_KEY_OPTIONS = {"keep", "delete-keys"}  # The API does not manage stored private keys.
# Flags in prose: those of other programs, advice that the API replaces, and the choice of a command's user.
PROSE_WITH_FLAGS = re.compile(r"pg_dump (with )?--|pg_restore --|--sparse|--user\b|--team\b")


@pytest.mark.parametrize(
    ("text", "words", "options"),
    [
        ("`--mode new --as NAME`", (), [("mode", "new"), ("as", "NAME")]),
        ("`--jobs=1 --clean`", (), [("jobs", "1"), ("clean", "")]),
        ("`--as 'a --clean'`", (), [("as", "a --clean")]),
        ("`--as --clean --mode new`", (), [("as", "--clean"), ("mode", "new")]),
        ("`keep.daily`", ("keep.daily",), []),
        ("`encrypt_storage --keep`", ("encrypt_storage",), [("keep", "")]),
        ("`pgbr disable_pitr pgbr`", ("disable_pitr", "pgbr"), []),
        ("`.venv/bin/python manage.py declare_lost 'a b' --undo`", ("declare_lost", "a b"), [("undo", "")]),
    ],
)
def test_a_reference_is_read_as_words_and_options(
    text: str, words: tuple[str, ...], options: list[tuple[str, str]]
) -> None:
    reference = Reference(text, words, tuple(Option(*option) for option in options))
    assert parse(f"Use {text}.") == ["Use ", reference, "."]


@pytest.mark.parametrize(
    "message",
    [
        'The table "`--table`" is locked.',
        "There is no database named '`--mode new`'.",
        "The label 'it\\'s `pgbr list_jobs`' is too long.",
        "Available: --clean, add_database.",
        "`--unknown`, `--table 'a` and `--table a b`",
    ],
)
def test_text_that_only_looks_like_an_option_is_unchanged(message: str) -> None:
    assert with_labels(message) == in_api_terms(message) == prefix_dump_flags(message) == message


@pytest.mark.parametrize("before", ["The role's", "The roles'", 'A cut "name', "A stray` mark", '"a"b"'])
def test_an_unpaired_quote_does_not_hide_an_option(before: str) -> None:
    message = f"""{before} needs `--clean`, says "shop" or 'crm'."""
    assert options_named(message) == [Option("clean")]


def test_a_long_run_of_quotes_is_read_quickly() -> None:
    start = time.process_time()
    for piece in (" 'a", ' "a', " \\'", " `a", "'\\"):
        assert "".join(map(str, parse(piece * 20_000))) == piece * 20_000
    assert time.process_time() - start < 3


def test_no_service_message_has_a_flag_outside_the_notation() -> None:
    prose = [part for part in service_parts() if isinstance(part, str) and len(part.split()) > 3]
    # A bare command line is a fragment that its caller puts in backticks.
    flagged = [text for text in prose if re.search(r"(?<![\w-])--[a-z]", text) and text[:5] != "pgbr "]
    assert [text for text in flagged if not PROSE_WITH_FLAGS.search(text)] == []


def test_every_option_in_a_service_message_has_a_field_and_a_label() -> None:
    references = [part for part in service_parts() if isinstance(part, Reference) and not part.words]
    assert len(references) > 100
    assert [each.text for each in references if "--" in in_api_terms(f"`{each.text.strip('`')}`")] == []
    unlabelled = {each.options[0].name for each in references if with_labels(each.text) == each.text}
    assert unlabelled <= WITHOUT_LABEL


def test_every_command_in_a_service_message_has_a_request_unless_the_api_lacks_it() -> None:
    commands = {entry.module for entry in ENTRIES} - SHELL_ONLY
    references = [
        part
        for part in service_parts()
        if isinstance(part, Reference) and part.words and part.words[0] in commands
        if STORED_KEY_OPTIONS.isdisjoint(option.name for option in part.options)
    ]
    assert len(references) > 20
    assert [
        each.text for each in references if "/api/v1/" not in in_api_terms(f"`{each.text.strip('`')}`")
    ] == []


def test_pages_name_a_control_for_every_command_in_a_service_message_unless_none_has_it() -> None:
    commands = {entry.module for entry in ENTRIES} - WITHOUT_PAGE
    references = [part for part in service_parts() if isinstance(part, Reference) and part.words]
    texts = [each.text for each in references if each.words[0] in commands]
    assert len(texts) > 40
    assert [text for text in texts if "`" in with_labels(text)] == []


def test_a_message_says_whose_superuser_it_means() -> None:
    root, unclear = Path(settings.BASE_DIR), []
    for path in (
        path for package in (*SERVICES, "dashboard", "templates") for path in (root / package).rglob("*.*")
    ):
        if path.suffix not in (".py", ".html") or "migrations" in path.parts:
            continue
        source = re.sub(r"\{#.*?#\}", "", path.read_text())
        if "uperuser" not in source or SUPERUSER_IS_CLEAR.search(str(path.relative_to(root))):
            continue
        for text in literals(ast.parse(source)) if path.suffix == ".py" else source.splitlines():
            first = re.search(r"(?:^|(?<= ))[Ss]uperusers?(?![\w-])", text)
            is_prose = " " in text and not re.match(r"\s*(SELECT|WITH)\s", text)
            says_whose = re.search(
                r"(pgbr|PostgreSQL) superuser|superuser of pgbr|[Cc]onnect as|The role ", text
            )
            if first and is_prose and not says_whose:
                unclear.append(f"{path.name}: {text}")
    assert unclear == []


SERVICES = ("jobs", "schedules", "pgbr/postgres", "pgbr/storage", "pgbr/crypto", "pgbr/util")


@cache
def service_parts() -> list[str | Reference]:
    """Return the parsed string literals of all modules below the interfaces, except the parser itself."""
    root = Path(settings.BASE_DIR)
    paths = sorted(path for package in SERVICES for path in (root / package).rglob("*.py"))
    skipped = {"servers", "migrations", "doctor", "doctor.py", "references.py"}
    sources = (path.read_text() for path in paths if skipped.isdisjoint(path.relative_to(root).parts))
    trees = (ast.parse(source) for source in sources if "--" in source or "command(" in source)
    return [part for tree in trees for text in literals(tree) for part in parse(text)]


def literals(node: ast.AST) -> Iterator[str]:
    """Yield the strings in a syntax tree, except docstrings."""
    if isinstance(node, ast.Constant | ast.JoinedStr):
        yield spelled(node)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from literals(child)


def spelled(node: ast.AST) -> str:
    """Return the text of a string, with NAME for each inserted value other than a `command(...)`."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=values):
            return re.sub("(?<=[a-z])NAME", "", "".join(map(spelled, values)))  # A suffix may be empty.
        case ast.FormattedValue(value=ast.Call(func=ast.Name(id="command"), args=[arguments])):
            return f"pgbr {spelled(arguments)}"
    return "NAME"
