from __future__ import annotations

import re

import pytest

from pgbr.postgres.client.server_errors import ErrorFacts, quoted_names
from pgbr.postgres.restore.causes import Cause, find_cause
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.hints import Attempt, format_advice, with_restore_hint
from pgbr.postgres.restore.options import MODES, PRESETS
from tests.pgbr.postgres.restore.logs import parse_restore_errors

# Error messages of PostgreSQL 14 to 18, each with a part of the expected hint.
ERRORS_AND_HINTS = [
    ("partitioned tables cannot be unlogged", "Migrate the source database instead"),
    ("could not read from input file: end of file", "corrupt or truncated"),
    ("could not uncompress data: invalid code", "corrupt or truncated"),
    ("Line 9: the file is truncated.", "another copy"),
    ('TABLE public.t: relation "t" already exists', "--table"),
    ('duplicate key value violates unique constraint "t_pkey"', "rows with these keys"),
    ('new row for relation "t" violates check constraint "c"', "Correct the constraint"),
    ('could not create unique index "t_pkey"', "REINDEX"),
    ("functions in index expression must be marked IMMUTABLE", "lacks this index"),
    ("must be owner of extension hstore", "--no-extension-comments"),
    ('insert or update on table "a" violates foreign key constraint "b"', "--disable-triggers"),
    (
        "cannot drop table a because other objects depend on it (view b depends on table a) (Use DROP ... "
        "CASCADE to drop the dependent objects too)",
        "in place",
    ),
    ("must be owner of table t", "as its owner"),
    ('must be able to SET ROLE "boss"', "--no-owner"),
    ('role "gone" does not exist', "Create the role first"),
    ('permission denied to create extension "postgres_fdw"', "as a PostgreSQL superuser first"),
    ('extension "postgis" is not available', "as a PostgreSQL superuser first"),
    ("must be superuser to create FOR ALL TABLES publication", "as a superuser"),
    ("permission denied to create role", "CREATEROLE"),
    ("permission denied for schema public", "GRANT CREATE"),
    ("permission denied for table t", "as its owner"),
    ("permission denied to change default privileges", "--no-privileges"),
    (
        "out of shared memory (You might need to increase max_locks_per_transaction.)",
        "--no-single-transaction",
    ),
    ('could not extend file "base/1/2": No space left on device', "server's disk is full"),
    (
        'could not resize shared memory segment "/PostgreSQL.1" to 9 bytes: No space left on device',
        "/dev/shm",
    ),
    (
        'character with byte sequence 0xe2 in encoding "UTF8" has no equivalent in encoding "LATIN1"',
        "encoding",
    ),
    ("terminating connection due to administrator command", "server log"),
    ('relation "public.t" does not exist', "the definitions too"),
]


@pytest.mark.parametrize(("text", "advice"), ERRORS_AND_HINTS)
def test_known_restore_errors_get_a_hint_appended_once(text: str, advice: str) -> None:
    told = with_restore_hint(text)
    assert told.startswith(text.rstrip("."))
    assert advice in told.removeprefix(text)
    assert with_restore_hint(told) == told
    assert "replace" not in told


def test_unrecognized_or_already_explained_restore_errors_get_no_hint() -> None:
    for text in (
        "The database is protected.",
        "The gzip data is truncated. Create or upload the file again.",
        'Renaming "a" failed: database "a_before" already exists',
        "server closed the connection unexpectedly. The server closed the connection. Check its log.",
    ):
        assert with_restore_hint(text) == text


def test_every_restore_error_cause_is_covered_by_a_sample_message() -> None:
    # No text identifies these three.
    assert {find_cause(text, ErrorFacts()) for text, _ in ERRORS_AND_HINTS} == set(Cause) - {
        Cause.SEARCH_PATH,
        Cause.ORPHANED_ROWS,
        Cause.VIEW_OWNER_DENIED,
    }


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    "options",
    [
        PRESETS["managed"] | {"no_publications": True, "accept_errors": True},
        {"no_owner": True},
        {"tables": ["t"]},
        {"data_only": True, "disable_triggers": True},
    ],
)
def test_restore_hints_never_recommend_an_option_that_is_already_set(
    mode: str, options: dict[str, object]
) -> None:
    attempt = Attempt(RestoreFlags.from_dict(options), mode, single_transaction=False)
    given = [f"--mode {mode}", "--no-single-transaction"]
    given += [field.flag for field in RestoreFlags._fields if field.name in options]
    for cause in Cause:
        for statement in ("CREATE PUBLICATION p", "CREATE SUBSCRIPTION s", "CREATE POLICY p", "REFRESH"):
            advice = format_advice(cause, attempt, ErrorFacts(statement=statement))
            recommended = re.sub(r"omit [^.]*", "", advice)
            assert [flag for flag in given if flag in recommended] == [], advice


@pytest.mark.parametrize("mode", ["replace", "existing"])
def test_hints_never_recommend_continuing_after_errors_in_a_database_with_data(mode: str) -> None:
    for cause in Cause:
        for statement in ("CREATE POLICY p", "REFRESH"):
            advice = format_advice(cause, Attempt(mode=mode), ErrorFacts(statement=statement))
            assert "`--continue-on-error" not in advice


def test_hints_for_a_failed_restore_drill_suggest_no_command_line_options() -> None:
    attempt = Attempt(fixed_options=True)
    assert [cause for cause in Cause if "`" in format_advice(cause, attempt, ErrorFacts())] == []


def test_restore_error_is_classified_by_sqlstate_before_its_message_text() -> None:
    facts = ErrorFacts(sqlstate="23505")
    assert find_cause('duplicate key: Key (note)=("a" is corrupt)', facts) is Cause.DUPLICATE_KEY


@pytest.mark.parametrize(
    ("severity", "message"),
    [
        ("FEHLER", "Rolle »web« existiert nicht"),
        ("ERREUR", "le rôle « web » n'existe pas"),
        ("ERROR", "no existe el rol «web»"),
        ("오류", '"web" 롤(role) 없음'),
    ],
)
def test_pg_restore_errors_are_parsed_in_any_server_message_language(severity: str, message: str) -> None:
    errors = parse_restore_errors(
        [
            "pg_restore: from TOC entry 5; 0 16 POLICY t p app",
            f"pg_restore: error: could not execute query: {severity}:  {message}",
            "Command was: CREATE POLICY p ON public.t TO web;",
            "pg_restore: error: a worker process died unexpectedly",
        ]
    )
    assert (errors.count, errors.first) == (1, [f"POLICY t p: ⦃{message}⦄"])
    assert (quoted_names(errors.facts.message), errors.facts.statement[:13]) == (["web"], "CREATE POLICY")
    refused = f"pg_restore: error: could not commit database transaction: {severity}:  {message}"
    assert parse_restore_errors([refused]).rolled_back
