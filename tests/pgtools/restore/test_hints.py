from __future__ import annotations

import pytest

from jobs.pgtools.restore.hints import HINTS, with_restore_hint

# What servers and tools of 14 to 18 say, and a word of the advice.
SAID = [
    ("could not read from input file: end of file", "corrupt or truncated"),
    ("could not uncompress data: invalid code", "corrupt or truncated"),
    ("Line 9: the file is truncated.", "another copy"),
    ('TABLE public.t: relation "t" already exists', "--table"),
    ('duplicate key value violates unique constraint "t_pkey"', "rows with these keys"),
    ('new row for relation "t" violates check constraint "c"', "Correct the constraint"),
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
    ('permission denied to create extension "postgres_fdw"', "as a superuser first"),
    ('extension "postgis" is not available', "as a superuser first"),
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
        'character with byte sequence 0xe2 in encoding "UTF8" has no equivalent in encoding "LATIN1"',
        "encoding",
    ),
    ("terminating connection due to administrator command", "server log"),
    ('relation "public.t" does not exist', "the definitions too"),
]


@pytest.mark.parametrize(("text", "advice"), SAID)
def test_an_error_of_a_restore_says_what_to_do(text: str, advice: str) -> None:
    told = with_restore_hint(text)
    assert told.startswith(text.rstrip("."))
    assert advice in told.removeprefix(text)
    assert with_restore_hint(told) == told
    assert "replace" not in told


def test_other_texts_stay_as_they_are() -> None:
    for text in (
        "The database is protected.",
        "The gzip data is truncated. Create or upload the file again.",
        'Renaming "a" failed: database "a_before" already exists',
        "server closed the connection unexpectedly. The server closed the connection. Check its log.",
    ):
        assert with_restore_hint(text) == text


def test_each_advice_is_given_for_something() -> None:
    assert {with_restore_hint(text).removeprefix(f"{text.rstrip('.')}. ") for text, _ in SAID} == {
        advice for _, advice in HINTS
    }
