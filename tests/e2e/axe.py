"""Accessibility checks with axe-core.

The source is evaluated through the debugger, so the page's Content-Security-Policy does not apply to it.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from importlib.resources import files
from typing import Any

from playwright.sync_api import Page

from tests.e2e.walking import LOOKS, horizontal_overflow, look

APPEARANCE_RULES = ("color-contrast", "link-in-text-block", "scrollable-region-focusable", "target-size")
UNFOLD = "document.querySelectorAll('details').forEach((part) => { part.open = true; })"
SERIOUS_IMPACTS = ("serious", "critical")
RUN = """async ([rules, preload]) => {
  const only = rules.length ? { runOnly: { type: "rule", values: rules } } : {};
  const found = await axe.run(document, { resultTypes: ["violations"], preload, ...only });
  return found.violations.map((each) => ({
    impact: each.impact, id: each.id, nodes: each.nodes.map((node) => [node.html, node.failureSummary]),
  }));
}"""


@cache
def source() -> str:
    return files("axe_playwright_python").joinpath("axe.min.js").read_text(encoding="utf-8")


def findings(page: Page, *rules: str, preload: bool = True) -> list[str]:
    """Return a line for each serious or critical violation, limited to `rules` if any are given.

    Preloading copies imported style sheets into the page, which the browser logs as a policy violation.
    """
    if not page.evaluate("typeof axe === 'object'"):
        page.evaluate(source())
    found: list[dict[str, Any]] = page.evaluate(RUN, [list(rules), preload])
    return [
        f"{each['id']}: {html[:300]} ({summary})"
        for each in found
        if each["impact"] in SERIOUS_IMPACTS
        for html, summary in each["nodes"]
    ]


def accessibility_violations(page: Page, *, preload: bool = True) -> Iterator[str]:
    """Expand all sections, check all rules in light mode, then the appearance rules in narrow dark mode."""
    page.evaluate(UNFOLD)
    rules: tuple[str, ...] = ()
    for width, scheme in LOOKS:
        look(page, width, scheme)
        if pixels := horizontal_overflow(page):
            yield f"{width} {scheme}: {pixels} pixels stick out"
        yield from (f"{width} {scheme}: {finding}" for finding in findings(page, *rules, preload=preload))
        rules = APPEARANCE_RULES
