"""No error repeats a password from the command line."""

import subprocess
import sys

import pytest

from jobs.databases.lookup import find_database
from jobs.services import NotFound
from pgbr.postgres.client.mask import masker, passwords_in_arguments
from tests.workers import CHECKOUT, process_environment

URL = "postgresql://ada:hunter2@127.0.0.1:1/shop"
KEYWORDS = "host=127.0.0.1 port=1 password=hunter2 dbname=shop"


def error_of(*arguments, program=("manage.py",)):
    done = subprocess.run(
        [sys.executable, *program, *arguments],
        cwd=CHECKOUT,
        env=process_environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode != 0
    assert "hunt" not in done.stdout + done.stderr
    return done.stderr


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([URL], "Unknown command"),
        (["database", KEYWORDS], "Unknown command"),
        (["database", "list", "shop", URL], "unrecognized arguments"),
        (["database", "list", "--password", "hunter2"], "unrecognized arguments"),
        (["database", "add", "shop", "--sslmode", KEYWORDS], "invalid choice"),
        (["job", "wait", "--timeout", f"postgresql://ada:hunter2{'x' * 40}@host"], "not a number"),
        (["database", "list", URL], "no database named"),
        (["check", URL, "--traceback"], "Traceback"),
        (["web", URL], "unrecognized arguments"),
        (["database", "add", "shop", "--password-stdin", "hunter2"], "--password-stdin ••••"),
        (["database", "list", "--token=hunter2", "-phunter2"], "unrecognized arguments: --token ••••"),
        (["database", "add", "shop", "--json=hunter2"], "ignored explicit argument"),
        (["database", "add", "shop", "--s=hunter2"], "could match"),
        (["database", "add", "shop", "--sslmode", "hunter'2"], "verify-full"),
        (["job", "list", "--limit", "hunter2"], "argument --limit"),
        (["job", "wait", "--timeout", "hunter2" * 10], "not a number"),
        (["showmigrations", "--verbosity", "hunter2"], "invalid int value"),
        (["web", "--workers", "hunter2"], "invalid int value"),
        (["database", "hunter2"], "Unknown command"),
    ],
)
def test_error_does_not_repeat_a_password(superuser, arguments, message):
    assert message in error_of(*arguments)


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("program", "arguments"),
    [
        (["manage.py"], ["add_database", "shop", *KEYWORDS.split()]),
        (["-m", "pgbr"], ["database", "add", "shop", URL]),
        (["-m", "pgbr"], ["database", "edit", "shop", URL]),
    ],
)
def test_connection_string_without_its_option_names_the_option(program, arguments):
    assert "`--url -`" in error_of(*arguments, program=program)


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_second_table_after_one_option_is_masked_and_explained():
    assert "repeat the option" in error_of("restore", "latest", "--into=shop", "--table", "orders", "hunter2")


@pytest.mark.parametrize("quoted", [str, str.lower, repr, lambda text: repr(text[:30])])
@pytest.mark.parametrize(
    "argument",
    [
        "postgresql://ada:xyz xyz@host/shop",
        "postgresql://ada:x@yz/x#yz@host/shop",
        "postgresql://ada@corp:xyz@host/shop",
        "postgresql://:x@host/shop",
        "ada:xyz@host/shop",
        "postgresql://ada:x\\y'z@host/shop",
        "postgresql://ada:x\\y'z\"@host/shop",
        "--to=postgresql://host/shop?password=xyz&sslpassword=zyx",
        "host=a password = 'x\\' yz' port=1",
        'Host=a;Pwd="x;yz";Port=1',
        "PGPASSWORD=xyz",
        "--password=xyz",
    ],
)
def test_password_is_masked_when_quoted_lowercased_or_cut_short(argument, quoted):
    masked = masker(passwords_in_arguments([argument]))(quoted(argument))
    assert set(masked).isdisjoint("xyz"), masked


@pytest.mark.parametrize("name", [URL, KEYWORDS])
def test_unknown_name_is_not_repeated_with_its_password_outside_commands(superuser, name):
    with pytest.raises(NotFound, match="no database named") as raised:
        find_database(superuser, name)
    assert "hunt" not in str(raised.value)


def test_password_that_is_a_common_word_leaves_other_text_alone():
    mask = masker(passwords_in_arguments(["postgresql://postgres:postgres@host/shop"]))
    assert mask('role "postgres" in postgresql://host') == 'role "postgres" in postgresql://host'
