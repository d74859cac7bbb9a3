"""One list of variables: pgbr reads what .env.example lists, and docs/configuration.md shows it."""

from __future__ import annotations

from tests.documents.generated import with_generated
from tests.documents.settings_page import PAGE, described, read_by_pgbr, reference
from tests.workers import CHECKOUT


def test_env_example_lists_every_variable_that_is_read() -> None:
    listed = [variable.name for variable in described()]
    assert len(listed) == len(set(listed))
    assert set(read_by_pgbr()) - set(listed) == set()
    compose = (CHECKOUT / "compose.yaml").read_text()
    assert [name for name in set(listed) - set(read_by_pgbr()) if name not in compose] == []


def test_every_variable_in_env_example_has_a_description_and_a_section() -> None:
    assert [variable.name for variable in described() if not (variable.words and variable.section)] == []


def test_configuration_reference_page_matches_env_example() -> None:
    text = PAGE.read_text()
    assert text == with_generated(text, reference()), "run `make docs`"
