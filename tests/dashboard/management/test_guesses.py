"""Command lines that a new user guesses are understood, or refused with the right one."""

import pytest
from django.core.management import CommandError

from jobs.models import QueuedJob
from pgbr.command_parsers import load_command


def parsed(name, *words):
    return load_command(name).create_parser("pgbr", name).parse_args(["shop", *words])


@pytest.mark.parametrize(
    "words", [("repair", "--apply=1"), ("history", "--table=orders"), ("pitr transactions",)]
)
def test_only_takes_commas_and_checks_each_value(words):
    options = parsed(*words, "--only", "deleted, updated", "--only=inserted")
    assert options.only == ["deleted", "updated", "inserted"]
    for wrong in ("deleted,gone", "", ","):
        with pytest.raises(CommandError, match="invalid choice"):
            parsed(*words, "--only", wrong)


def test_group_takes_commas_and_an_empty_one_does_not_select_everything():
    assert parsed("repair", "--apply=1", "--group=a,b", "--group=c").groups == ["a", "b", "c"]
    assert parsed("repair", "--apply=1", "--group=").groups == [""]


@pytest.mark.parametrize(
    ("words", "meant"),
    [
        ("shop", "latest:shop --into shop --as shop_copy"),
        ("latest:shop", "latest:shop --into shop --as shop_copy"),
        ("shop --into shop --yes", "latest:shop --into shop --as shop_copy"),
        ("shop --into staging --as old", "latest:shop --into staging --as old"),
    ],
)
def test_restore_of_a_database_name_is_refused_with_the_whole_command(call, shop, words, meant):
    said = call("restore", *words.split())
    assert said.code == 2
    assert f" restore {meant}`" in said.err
    assert not QueuedJob.objects.exists()


def test_a_command_during_the_first_start_says_to_wait(call, db):
    assert "is still starting, wait" in call("status").err
