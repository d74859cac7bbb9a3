"""Selection rules: the entries of a table, name patterns, and warnings about missing dependencies."""

from __future__ import annotations

import io
import time
from typing import Any
from unittest.mock import create_autospec

import pytest

from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.select import format_use_list, select_entries
from pgbr.postgres.dumpfiles.archive.toc import Toc, parse_toc
from pgbr.postgres.dumpfiles.patterns import NamePattern
from tests.pgbr.postgres.dumpfiles.archive import forge


def toc_of(*rows: tuple[Any, ...]) -> Toc:
    """Build a TOC from (kind, name, definition, *dependencies) rows, numbered from 1, in schema public."""
    entries = [
        forge.entry(number, kind, name, definition=definition, deps=map(str, deps))
        for number, (kind, name, definition, *deps) in enumerate(rows, start=1)
    ]
    return parse_toc(io.BytesIO(forge.toc(entries)).read)


def ids(toc: Toc, **options: Any) -> list[int]:
    return list(select_entries(toc, **options).ids)


# Two tables whose entries have the same tags: "a b c" is c of "a b", or "b c" of "a".
AMBIGUOUS_TOC = toc_of(
    ("TABLE", "a", "CREATE TABLE public.a ();"),
    ("TABLE", "a b", 'CREATE TABLE public."a b" ();', 1),
    ("CONSTRAINT", "a b c", 'ALTER TABLE ONLY public.a\n    ADD CONSTRAINT "b c" PRIMARY KEY (x);', 1),
    ("FK CONSTRAINT", "a b c", 'ALTER TABLE ONLY public."a b"\n    ADD CONSTRAINT c FOREIGN KEY', 1, 2, 3),
    ("TRIGGER", "a b c", 'CREATE TRIGGER "b c" BEFORE UPDATE OF "on" ON public.a FOR EACH ROW', 1, 2),
    (
        "RULE",
        "a b c",
        'CREATE RULE c AS\n    ON INSERT TO public."a b" DO INSTEAD INSERT INTO public.a',
        1,
        2,
    ),
    ("POLICY", "a b c", 'CREATE POLICY c ON public."a b" FOR SELECT TO x USING (true);', 2),
    ("STATISTICS", "s", 'CREATE STATISTICS public.s ON EXTRACT(year FROM x), y FROM public."a b";', 2),
    ("COMMENT", "TRIGGER b c ON a", "COMMENT ON TRIGGER", 5),
    ("ACL", "TABLE a b", "GRANT", 2),
    ("ACL", 'COLUMN "a b".x', "GRANT", 2, 10),
    ("STATISTICS DATA", "a b", "SELECT pg_restore_relation_stats()", 2),
)


def test_toc_entries_with_equal_tags_are_assigned_to_tables_by_their_sql() -> None:
    assert ids(AMBIGUOUS_TOC, tables=["a"]) == [1, 3, 5, 9]
    assert ids(AMBIGUOUS_TOC, tables=['"a b"']) == [2, 6, 7, 8, 10, 11, 12]
    assert ids(AMBIGUOUS_TOC, tables=["*"]) == list(range(1, 13))


def test_tables_can_be_selected_from_data_only_and_post_data_archives() -> None:
    """The post-data statements use unqualified names, as pg_dump wrote them before 10.3."""
    data = toc_of(
        ("TABLE DATA", "a", "", 99), ("TABLE DATA", "b", "", 98), ("SEQUENCE SET", "a_id_seq", "", 97)
    )
    assert ids(data, tables=["a*"]) == [1, 3]
    after = toc_of(
        ("INDEX", "i", "CREATE INDEX i ON a USING btree (x);", 99), ("INDEX", "j", "CREATE INDEX j ON b", 98)
    )
    assert ids(after, tables=["a"]) == [1]


def test_selecting_a_table_includes_its_transitive_dependencies() -> None:
    toc = toc_of(
        ("EXTENSION", "citext", "CREATE EXTENSION citext;"),
        ("FUNCTION", "check_it()", "CREATE FUNCTION", 1),
        ("DOMAIN", "mail", "CREATE DOMAIN", 2),
        ("SEQUENCE", "numbers", "CREATE SEQUENCE public.numbers"),
        ("TABLE", "other", "CREATE TABLE"),
        ("TABLE", "people", "CREATE TABLE public.people (…) INHERITS (public.other)", 3, 5),
        (
            "DEFAULT",
            "people id",
            "ALTER TABLE ONLY public.people ALTER COLUMN id SET DEFAULT nextval()",
            6,
            4,
        ),
        ("SEQUENCE SET", "numbers", "SELECT setval()", 4),
        ("COMMENT", "EXTENSION citext", "COMMENT ON", 1),
        ("TABLE DATA", "people", "", 6),
    )
    whole = select_entries(toc, tables=["people"])
    assert list(whole.ids) == [1, 2, 3, 4, 6, 7, 8, 9, 10]
    assert whole.missing == ["Table public.other is not selected, but table public.people needs it."]
    assert 9 not in ids(toc, tables=["people"], no_extension_comments=True)
    alone = select_entries(toc, tables=["people"], needed=False)
    assert list(alone.ids) == [6, 7, 10]
    assert len(alone.missing) == 3
    assert ids(toc, tables=["people"], exclude_tables=["numbers"]) == [1, 2, 3, 6, 7, 9, 10]


def test_warnings_about_unselected_dependencies_are_capped_at_50() -> None:
    views = [("VIEW", f"v{n}", "CREATE VIEW", n) for n in range(1, 90)]
    toc = toc_of(*(("TABLE", f"t{n}", "CREATE TABLE") for n in range(1, 90)), *views)
    missing = select_entries(toc, tables=["v*"]).missing
    assert (len(missing), missing[0], missing[-1]) == (
        51,
        "Table public.t1 is not selected, but view public.v1 needs it.",
        "And 39 more.",
    )


@pytest.mark.parametrize(
    ("pattern", "matching"),
    [
        ("Orders", {"orders"}),
        ('"Orders"', {"Orders"}),
        ("o*s", {"orders", "os"}),
        ("*", {"orders", "Orders", "os", "a.b", 'q"t', "é"}),
        ("?", {"é"}),
        ('"a.b"', {"a.b"}),
        ('"q""t"', {'q"t'}),
        ("public.o*", {"orders", "os"}),
        ("p*.*e?s", {"orders", "Orders"}),
        ("other.*", set()),
        ('"o*"', set()),
    ],
)
def test_table_name_patterns_match_as_in_psql(pattern: str, matching: set[str]) -> None:
    names = ("orders", "Orders", "os", "a.b", 'q"t', "é")
    assert {name for name in names if NamePattern(pattern, 1).matches("public", name)} == matching


@pytest.mark.parametrize("pattern", ["", "a.b.c", '"a', "a|b", "(a)", "a+", "[ab]"])
def test_malformed_or_regex_table_patterns_are_refused(pattern: str) -> None:
    with pytest.raises(InvalidFlags, match="pattern"):
        select_entries(AMBIGUOUS_TOC, tables=[pattern])


def exact_pattern(schema: str, name: str) -> str:
    """Return the pattern for exactly one table.

    Control characters, which forms reject, are replaced with the ? wildcard.
    """
    return f"{_quoted(schema)}.{_quoted(name)}"


def _quoted(name: str) -> str:
    escaped = name.replace('"', '""')
    return '"' + "".join(letter if letter.isprintable() else '"?"' for letter in escaped) + '"'


@pytest.mark.parametrize("name", ["kinds", 'a"b.c', "?*", "日本", "Order; DROP TABLE kinds", "$1", "\\"])
def test_quoted_table_pattern_matches_only_that_exact_name(name: str) -> None:
    pattern = NamePattern(exact_pattern("s.x", name), 1)
    assert pattern.matches("s.x", name)
    assert not pattern.matches("s.x", f"{name}x")
    assert not pattern.matches("sax", name)
    assert NamePattern(exact_pattern("s", "tab\tx"), 1).matches("s", "tab\tx")


def test_name_pattern_with_many_wildcards_causes_no_catastrophic_backtracking() -> None:
    began = time.process_time()
    pattern = NamePattern("*a" * 400 + "b", 0)
    for _ in range(10):
        assert not pattern.matches("", "a" * 1000)
    assert time.process_time() - began < 2


def test_pg_restore_use_list_has_one_dump_id_per_line() -> None:
    assert format_use_list((5, 3)) == "5;\n3;\n"


@pytest.mark.parametrize("prefix", ["", "public."])
def test_named_tables_are_not_each_compared_with_all_tables(
    prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [f"table_{number}" for number in range(100)]
    toc = toc_of(*(("TABLE", name, f"CREATE TABLE public.{name} ();") for name in names))
    matches = create_autospec(NamePattern.matches, side_effect=NamePattern.matches)
    monkeypatch.setattr(NamePattern, "matches", matches)
    assert ids(toc, tables=[prefix + name for name in names[:50]]) == list(range(1, 51))
    assert matches.call_count <= 2 * 50
