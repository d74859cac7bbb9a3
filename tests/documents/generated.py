"""Updates the generated parts of the reference pages. Run it with `make docs`.

Only the text between the two marker comments of a page is replaced.
"""

from __future__ import annotations

import os
from pathlib import Path

BEGIN = "<!-- BEGIN GENERATED: do not edit; run `make docs` -->"
END = "<!-- END GENERATED -->"


def with_generated(text: str, generated: str) -> str:
    """Return the text of a page with `generated` between its markers. Raise `ValueError` without them."""
    before, begin, rest = text.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not (begin and end) or BEGIN in rest:
        raise ValueError(f"The page must contain {BEGIN} once, followed by {END}")
    return f"{before}{BEGIN}\n\n{generated.strip()}\n\n{END}{after}"


def update(page: Path, generated: str) -> None:
    page.write_text(with_generated(page.read_text(), generated))


def main() -> None:
    import django

    # With a URL, loading the settings creates no state. Nothing connects to it.
    os.environ.pop("DATABASE_URL_FILE", None)
    os.environ.update(
        DJANGO_SETTINGS_MODULE="pgbr.settings", DATABASE_URL="postgresql://unused.invalid/unused"
    )
    django.setup()
    from tests.documents import bugs_page, cli_page, config_page, risks_page, settings_page

    update(bugs_page.PAGE, bugs_page.table())
    update(cli_page.PAGE, cli_page.reference())
    update(config_page.PAGE, config_page.reference())
    update(risks_page.PAGE, risks_page.tables())
    update(settings_page.PAGE, settings_page.reference())


if __name__ == "__main__":
    main()
