"""docs/risks.md lists every risk."""

from tests.documents import risks_page
from tests.documents.generated import with_generated


def test_page_has_the_current_table():
    text = risks_page.PAGE.read_text()
    assert text == with_generated(text, risks_page.tables()), "Run `make docs`."
