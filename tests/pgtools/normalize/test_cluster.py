"""pg_dumpall files that were joined, packed or converted lose nothing of the chosen database."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from jobs.pgtools.archive.contents import inspect_dump
from jobs.pgtools.errors import UnknownContent
from tests.pgtools.archive.forge import zipped
from tests.pgtools.normalize.texts import FILLER, cluster, copy, crlf, dump, pieces

FIRST, SECOND = copy("first"), copy("second")


def database(name: str, body: str) -> str:
    return f"\\connect {name}\n\n{dump(body)}"


def selected(file: bytes, name: str) -> str:
    contents = inspect_dump(
        lambda start: pieces(file[start:], 4096), len(file), upload=True, source_database=name
    )
    return b"".join(contents.normalize(pieces(file, 4096))).decode()


@pytest.mark.parametrize("appended", [dump(FIRST), database("shop", FIRST)], ids=["unnamed", "named"])
def test_a_dump_appended_to_the_roles_is_restored(appended: str) -> None:
    assert FIRST in selected((cluster() + appended).encode(), "")


@pytest.mark.parametrize("name", ["", "shop"])
def test_every_script_of_a_database_is_restored(name: str) -> None:
    file = cluster(database("shop", FIRST)) + cluster(database("shop", SECOND))
    script = selected(file.encode(), name)
    assert script.index(FIRST) < script.index(SECOND)


def test_an_appended_dump_is_not_overlooked() -> None:
    with pytest.raises(UnknownContent, match="one of: shop and unnamed"):
        selected((cluster(database("shop", FIRST)) + dump(SECOND)).encode(), "")


def test_the_end_of_the_roles_does_not_hide_a_truncation() -> None:
    file = cluster() + cluster(database("shop", FIRST))[:-40]
    with pytest.raises(UnknownContent, match="truncated"):
        selected(file.encode(), "")


def test_a_converted_file_in_a_zip_file() -> None:
    file = cluster(database("blog", FIRST), database("shop", SECOND)).encode()
    assert selected(zipped([("all.sql", crlf(file))]), "shop") == selected(file, "shop")


def test_inspection_ends_with_a_small_database() -> None:
    file = cluster(database("blog", FIRST), database("shop", FILLER)).encode()
    unread = pieces(file, 4096)

    def read(start: int) -> Iterator[bytes]:
        return (piece for piece in unread)

    inspect_dump(read, len(file), upload=True, source_database="blog")
    assert sum(map(len, unread)) > len(file) / 2
