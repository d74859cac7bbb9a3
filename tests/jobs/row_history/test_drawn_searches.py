"""A search finds exactly the rows that PostgreSQL says contain its text, however they are stored."""

import os
import random

import pytest

from jobs.row_history.text_search import TextTest, fold
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.row_history.drawn_texts import WORDS, Texts, draw_search
from tests.jobs.row_history.reading import Shop

SEARCHES = int(os.environ.get("SEARCH_DRAWS", "6"))


@pytest.fixture(scope="module")
def source():
    with shared_source(17) as server:
        yield server


@pytest.mark.parametrize("encoding", ["UTF8", "LATIN1"])
def test_the_bytes_around_a_value_never_hide_its_text(encoding):
    rng = random.Random(1)  # noqa: S311
    codec = "utf-8" if encoding == "UTF8" else "latin-1"
    neighbours = [b"", b"\\", b"\xcc\x81", b"\xc3", b'"', b"\xe2\x80", b"\\u00"]
    ruled_out = 0
    for _ in range(20_000):
        value = rng.choice(WORDS).encode(codec, "replace")
        text = draw_search(rng)
        row = rng.choice(neighbours) + bytes([2 * len(value) + 3]) + value + rng.choice(neighbours)
        passes = TextTest(text, encoding).may_be_in_row(row)
        assert passes or fold(text) not in fold(value.decode(codec)), (text, row)
        ruled_out += not passes
    assert ruled_out > 10_000


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("encoding", ["UTF8", "LATIN1"])
def test_drawn_searches_find_the_rows_of_an_audit_trigger(source, superuser, tmp_path, encoding):
    rng = random.Random(encoding)  # noqa: S311
    texts = Texts(Shop(source, superuser, tmp_path), encoding, rng)
    texts.write()
    matches = 0
    for _ in range(SEARCHES):
        text = draw_search(rng)
        history = texts.search(text, only=("deleted", "updated", "inserted"))
        found = []
        for entry in history.entries:
            found += [(int(entry.transaction.split("-")[2]), int(one.key["id"])) for one in entry.changes]
        assert sorted(found) == texts.audited(text), text
        matches += len(found)
    assert matches
