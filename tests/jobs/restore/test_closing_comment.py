"""A script with pg_dump's opening comment and without its closing one may be truncated."""

import re

import pytest

from jobs.restore import inventories
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.cli import findings_text

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SCRIPT = b"--\n-- PostgreSQL database dump\n--\nCREATE TABLE t (id int);\nINSERT INTO t VALUES (1);\n"


def follow_advice(cli, target, message):
    assert "may be truncated" in message
    (line,) = re.findall(r'add the line "(.*?)"', message)
    cli.succeeds(cli.file(SCRIPT + line.encode()), target)
    assert target.rows() == {"public.t": ["(1)"]}


def test_the_check_stops_it_and_its_advice_works(cli):
    target, path = cli.target(None), cli.file(SCRIPT)

    assert not cli.check(path, target, "--continue-on-error")["stops"]
    follow_advice(cli, target, findings_text(cli.check(path, target), "stop"))


def test_the_job_fails_if_the_check_did_not_reach_the_end_and_its_advice_works(cli, monkeypatch):
    monkeypatch.setattr(inventories, "SCAN_SECONDS", -1)
    target = cli.target(None)

    follow_advice(cli, target, cli.fails(cli.file(SCRIPT), target))


@pytest.mark.parametrize(
    "end", [b"COPY t (id) FROM stdin;\n1\n2", b"COPY t (id) FROM stdin;", b"INSERT INTO t VAL", b"SELECT 'a"]
)
def test_the_check_stops_a_script_that_ends_inside_a_statement_or_its_data(cli, end):
    result = cli.check(cli.file(SCRIPT + end), cli.target(None))

    assert "The file is truncated" in findings_text(result, "stop")


@pytest.mark.parametrize(
    "setting",
    [
        b"SET standard_conforming_strings = false;",
        b"SELECT set_config('standard_conforming_strings', 'off', false);",
    ],
)
def test_the_check_passes_a_handwritten_script_whose_strings_it_misreads(cli, setting):
    target = cli.target(None)
    path = cli.file(setting + b"\nCREATE TABLE t (name text);\nINSERT INTO t VALUES ('O\\'Brien');\n")

    assert not cli.check(path, target)["stops"]
    cli.succeeds(path, target)
    assert target.rows() == {"public.t": ["(O'Brien)"]}
