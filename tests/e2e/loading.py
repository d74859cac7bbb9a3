"""Make Playwright wait until a page has loaded before a test uses it.

A click that navigates returns as soon as the response starts to arrive. The new page may then be partly
parsed, so that `.last` or `count()` sees only some elements, and its deferred scripts have not run yet.

`page.keyboard.press` cannot be covered, because it returns before a navigation has even started. For a key
that may navigate, use `page.press(":focus", key)`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

import pytest
from playwright.sync_api import Locator, Page

ACTIONS = ("check", "click", "fill", "focus", "hover", "press", "select_option", "set_input_files", "uncheck")
READS = ("evaluate", "get_attribute", "inner_html", "inner_text", "input_value", "is_visible", "text_content")
METHODS = {
    Page: (*ACTIONS, *READS, "content", "screenshot", "title"),
    Locator: (*ACTIONS, *READS, "all", "all_inner_texts", "bounding_box", "count", "evaluate_all"),
}


@contextmanager
def waiting_for_pages() -> Iterator[None]:
    """Patch the Playwright methods in `METHODS` to wait for the page's load event."""
    with pytest.MonkeyPatch.context() as patch:
        for owner, names in METHODS.items():
            for name in names:
                patch.setattr(owner, name, _waiting(getattr(owner, name)))
        yield


def _waiting(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(target: Page | Locator, *arguments: Any, **options: Any) -> Any:
        page = target if isinstance(target, Page) else target.page
        page.wait_for_load_state()  # A script may have navigated, as when a queued job starts.
        result = method(target, *arguments, **options)
        if method.__name__ in ACTIONS:
            page.wait_for_load_state()
        return result

    return call
