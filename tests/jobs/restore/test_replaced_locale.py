"""A script that names no locale or encoding leaves those of the database that it replaces."""

from __future__ import annotations

import pytest

from tests.jobs.restore.cli import Cli, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.test_empty_target_locale import ICU, LATIN1, PROPERTIES, WORDS, ask, create

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ORDER = "SELECT string_agg(word, '' ORDER BY word) FROM words"


@pytest.mark.parametrize(
    ("locale", "options"),
    [
        (ICU, []),
        ("LOCALE 'C'", []),
        (LATIN1, []),
        (LATIN1, ["--encoding=UTF8"]),
        (ICU, ["--encoding=LATIN1"]),
        (ICU, ["--encoding=SQL_ASCII"]),
    ],
    ids=["ICU", "C", "LATIN1", "LATIN1 dumped as UTF8", "UTF8 dumped as LATIN1", "UTF8 dumped as SQL_ASCII"],
)
def test_database_keeps_its_locale_when_its_own_script_replaces_it(
    cli: Cli, locale: str, options: list[str]
) -> None:
    target = create(cli, locale)
    target.execute(WORDS)
    before = ask(target, PROPERTIES), ask(target, ORDER)
    warnings = cli.succeeds(cli.dump(target, *options), target)
    assert (ask(target, PROPERTIES), ask(target, ORDER)) == before
    assert warnings == []


def test_script_that_names_only_the_encoding_keeps_the_locale(cli: Cli) -> None:
    target = create(cli, ICU)
    target.execute(WORDS)
    cli.succeeds(cli.file(f"CREATE DATABASE shop ENCODING 'utf-8'; {WORDS};".encode()), target)
    assert ask(target, ORDER) == "éZa"


def test_text_that_does_not_fit_is_restored_and_the_new_encoding_is_named(cli: Cli) -> None:
    source = cli.target("CREATE TABLE words AS SELECT repeat('a', 100000) || chr(26085) AS word")
    target = create(cli, LATIN1)
    target.execute(WORDS)
    script = cli.dump(source)
    assert "LATIN1 only if" in findings_text(cli.check(script, target), "warn")
    warnings = cli.succeeds(script, target)
    assert target.rows() == source.rows()
    assert "encoding UTF8 instead of LATIN1" in str(warnings)


@pytest.mark.parametrize("option", ["--create", "--format=custom"])
def test_dump_with_another_locale_sets_it_and_the_change_is_named(cli: Cli, option: str) -> None:
    source = create(cli, ICU)
    source.execute(WORDS)
    target = cli.target(WORDS)
    dump = cli.dump(source, option)
    assert "locale de-DE instead of" in findings_text(cli.check(dump, target), "warn")
    assert "locale de-DE instead of" in str(cli.succeeds(dump, target))
    assert ask(target, PROPERTIES) == ask(source, PROPERTIES)
