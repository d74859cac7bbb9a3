"""A crawler that follows links and visits each kind of page once, and other page helpers."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from urllib.parse import parse_qsl, urljoin, urlsplit

from playwright.sync_api import Page

MOST = 150  # The maximum kinds of pages. More would mean that `kind` distinguishes URLs of the same kind.
LINKS = """Array.from(document.querySelectorAll("a[href]:not([download])"),
  (link) => new URL(link.getAttribute("href"), location).href)"""
ID = re.compile(r"/(?:[0-9a-f]{8}-[0-9a-f-]{27}|\d+|[\w-]+\.md)(?=/|$)")
SENT_AS_FILE = re.compile(r"/(?:download|openapi\.json)$")
# Query parameters that only sort or paginate a list, or lead back to it.
IGNORED_PARAMETERS = {"o", "p", "_facets", "_changelist_filters", "_popup", "_to_field"}
PASSWORD = "a-long-passphrase"  # The password of every test user.
LOOKS = ((1280, "light"), (390, "dark"))


def kind(url: str) -> str:
    """Return the kind of page: the URL without ids and without the values of its parameters."""
    return "?".join([ID.sub("/…", urlsplit(url).path), *_parameters(url)])


def walk(page: Page, urls: Iterable[str]) -> Iterator[str]:
    """Visit `urls` and one page of each kind reachable from them, yielding each kind once loaded.

    Links are collected before yielding, so the caller may change the page. Lists are visited with one filter
    at a time.
    """
    waiting, seen = list(urls), set()
    while waiting:
        url = urljoin(page.url, waiting.pop(0))
        if (this := kind(url)) in seen:
            continue
        seen.add(this)
        assert len(seen) <= MOST, sorted(seen)
        page.goto(url)
        page.locator("main[aria-busy]").wait_for(state="detached")  # A script may still be drawing the page.
        waiting += [link for link in page.evaluate(LINKS) if _should_follow(link, page.url)]
        yield this


def _should_follow(link: str, here: str) -> bool:
    same_site = urlsplit(link)[:2] == urlsplit(here)[:2]
    return same_site and len(_parameters(link)) <= 1 and not SENT_AS_FILE.search(urlsplit(link).path)


def _parameters(url: str) -> list[str]:
    return sorted(
        {name.split("__")[0] for name, _ in parse_qsl(urlsplit(url).query, True)} - IGNORED_PARAMETERS
    )


def log_in(page: Page, name: str = "root", password: str = PASSWORD) -> None:
    page.goto("/admin/login/")
    submit_login_form(page, name, password)
    page.wait_for_url("**/admin/")


def submit_login_form(page: Page, name: str, password: str = PASSWORD) -> None:
    """Fill in and submit the login form on the current page."""
    page.get_by_label("Username:").fill(name)
    page.get_by_label("Password:").fill(password)
    page.get_by_role("button", name="Log in").click()


def look(page: Page, width: int, scheme: str) -> None:
    page.set_viewport_size({"width": width, "height": 844})
    page.emulate_media(color_scheme=scheme, reduced_motion="reduce")  # type: ignore[arg-type]


def horizontal_overflow(page: Page) -> int:
    """Return the page's horizontal overflow in pixels."""
    found: int = page.evaluate("document.documentElement.scrollWidth - window.innerWidth")
    return max(found, 0)


def open_menu(page: Page) -> None:
    """Reveal the sections and Log out, which a phone keeps in a menu."""
    if page.evaluate("innerWidth") < 768:
        page.get_by_role("button", name="Menu").click()


def open_tab(page: Page, name: str) -> None:
    page.get_by_role("navigation", name="Database pages").get_by_role("link", name=name).click()
