"""Sealing a stream: the tool `age` is the judge of the format, and nothing that was changed gets through."""

from __future__ import annotations

import io
import os
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from jobs.crypto import age
from tests.debian import program

CHUNK = 64 * 1024  # of age: each is authenticated by itself
KEY, OTHER = age.generate_key(), age.generate_key()
PUBLIC = age.public_key(KEY)
CONTENT = os.urandom(5 * CHUNK + 7)


def opened(sealed: bytes, *keys: str) -> bytes:
    return b"".join(age.decrypt_stream([sealed[:1000], b"", sealed[1000:]], keys or (KEY,)))


@pytest.mark.parametrize("size", [0, 1, CHUNK - 1, CHUNK, 3 * CHUNK, 3 * CHUNK + 1])
def test_what_was_sealed_comes_back(size: int) -> None:
    content = CONTENT[:size]
    assert opened(age.encrypt_bytes(content, [PUBLIC])) == content
    target = io.BytesIO()
    with age.encrypting_writer(target, [PUBLIC]) as file:
        file.write(content[: size // 2])
        file.write(content[size // 2 :])
    assert opened(target.getvalue()) == content


def test_the_tool_opens_ours_and_we_open_what_it_has_sealed(tmp_path: Path) -> None:
    tool, key = program("age", "age"), tmp_path / "key"
    key.write_text(f"# my key\n{KEY}\n")
    ours = subprocess.run(
        [tool, "--decrypt", "--identity", key],
        input=age.encrypt_bytes(CONTENT, [PUBLIC]),
        capture_output=True,
        check=True,
    )
    assert ours.stdout == CONTENT
    for kind in ([], ["--armor"]):
        command = [tool, *kind, "--recipient", PUBLIC]
        theirs = subprocess.run(command, input=CONTENT, capture_output=True, check=True).stdout
        assert age.is_encrypted(theirs[: age.MAGIC_BYTES])
        assert opened(theirs) == CONTENT


def test_the_key_of_each_for_whom_it_was_sealed_opens_it_and_no_other() -> None:
    sealed = age.encrypt_bytes(CONTENT, [age.public_key(OTHER), PUBLIC])
    assert opened(sealed, KEY) == opened(sealed, OTHER) == opened(sealed, age.generate_key(), KEY) == CONTENT
    with pytest.raises(age.NoMatchingKey):
        opened(sealed, age.generate_key())


def changed(sealed: bytes, at: int) -> bytes:
    return sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :]


def test_what_was_changed_or_cut_short_is_told() -> None:
    sealed = age.encrypt_bytes(CONTENT, [PUBLIC])
    last = len(sealed) - 7 - 16  # whole chunks only
    for damaged in (
        changed(sealed, 3 * CHUNK),
        changed(sealed, -1 + len(sealed)),
        sealed[:last],
        sealed[:50],
        b"",
    ):
        with pytest.raises(age.CorruptCiphertext):
            opened(damaged)
    whole = age.encrypt_bytes(CONTENT[:CHUNK], [PUBLIC])
    with pytest.raises(age.CorruptCiphertext):
        opened(whole + b"and more")


def test_nothing_comes_out_of_a_chunk_that_was_changed() -> None:
    sealed = changed(age.encrypt_bytes(CONTENT, [PUBLIC]), 3 * CHUNK)
    came: list[bytes] = []
    with pytest.raises(age.CorruptCiphertext):
        came.extend(age.decrypt_stream([sealed], [KEY]))
    assert CONTENT.startswith(b"".join(came))
    assert len(b"".join(came)) <= 3 * CHUNK


class Away(Exception):
    """A store that fails."""


class Store:
    def write(self, _: bytes) -> int:
        raise Away


def breaks_off(content: bytes) -> Iterator[bytes]:
    yield content
    raise Away


def test_errors_of_both_ends_come_through_as_they_are() -> None:
    with pytest.raises(Away):
        age.encrypt_stream([CONTENT], Store(), [PUBLIC])
    with pytest.raises(Away):
        age.encrypt_stream(breaks_off(CONTENT), io.BytesIO(), [PUBLIC])
    with pytest.raises(Away), age.encrypting_writer(Store(), [PUBLIC]) as file:
        file.write(CONTENT * 10)  # more than a pipe holds
    with pytest.raises(Away):
        list(age.decrypt_stream(breaks_off(age.encrypt_bytes(CONTENT, [PUBLIC])[: 3 * CHUNK]), [KEY]))


def test_who_has_seen_enough_leaves_no_thread_behind_and_gives_the_source_back() -> None:
    given_back = []

    def endless() -> Iterator[bytes]:
        try:
            yield age.encrypt_bytes(CONTENT * 40, [PUBLIC])
        finally:
            given_back.append(True)

    before = threading.active_count()
    pieces = age.decrypt_stream(endless(), [KEY])
    assert next(pieces)
    pieces.close()  # type: ignore[attr-defined]
    assert threading.active_count() == before
    assert given_back == [True]


def test_keys_are_read_from_a_key_file_and_what_is_none_is_told_without_quoting_a_secret() -> None:
    assert age.parse_private_keys(f"# created: today\n# public key: {PUBLIC}\n{KEY}\n\n{KEY}") == [KEY]
    assert age.parse_public_keys(f"{PUBLIC}  # ada\n") == [PUBLIC]
    assert age.parse_keys(f"{PUBLIC}\n{OTHER}") == ([PUBLIC, age.public_key(OTHER)], [OTHER])
    for take, wrong, words in (
        (age.parse_private_keys, KEY[:-3], "copied all of it"),
        (age.parse_private_keys, PUBLIC, "not a valid private key"),
        (age.parse_public_keys, KEY, "is a private key"),
        (age.parse_public_keys, "age1nonsense", "'age1nonsense' is not a valid public key"),
    ):
        with pytest.raises(age.InvalidAgeKey, match=words) as told:
            take(wrong)
        assert KEY[20:40] not in str(told.value)
