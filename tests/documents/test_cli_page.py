"""docs/cli.md matches the commands' parsers, and `make docs` changes only the generated part of a page."""

from __future__ import annotations

import pytest

from pgbr.command_table import ENTRIES
from tests.documents.cli_page import PAGE, parser_of, reference, visible_actions
from tests.documents.generated import BEGIN, END, with_generated


def test_cli_reference_page_matches_the_argument_parsers() -> None:
    text = PAGE.read_text()
    assert text == with_generated(text, reference()), "run `make docs`"


def test_cli_reference_lists_every_command_and_flag() -> None:
    text = reference().replace("[no-]", "")
    for name in (entry.name for entry in ENTRIES):
        assert f"### {name}\n" in text
        actions = visible_actions(parser_of(name)) if name != "web" else []
        flags = [action.option_strings[0] for action in actions if action.option_strings]
        assert [flag for flag in flags if f"`{flag}`" not in text and f"`{flag} " not in text] == [], name


def test_generating_docs_keeps_the_text_outside_the_markers() -> None:
    page = f"Before\n{BEGIN}\nold\n{END}\nAfter\n"
    assert with_generated(page, "new\n") == f"Before\n{BEGIN}\n\nnew\n\n{END}\nAfter\n"


@pytest.mark.parametrize("page", ["", BEGIN, END + BEGIN, (BEGIN + END) * 2])
def test_generating_docs_requires_exactly_one_pair_of_markers(page: str) -> None:
    with pytest.raises(ValueError, match="must contain"):
        with_generated(page, "new")
