"""An open page shows a job's final status even if its event stream is refused, closed or interrupted."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest
from django.db import connection
from playwright.sync_api import Page, Request, Response, expect

from pgbr.database.base import MAY_BE_READ_ONLY, READ_ONLY
from tests.e2e.conftest import Site
from tests.e2e.live.conftest import (
    LIVE_INDICATOR,
    BackUp,
    LogIn,
    MakePerson,
    mark_page,
    page_of,
    until_seen,
    was_not_reloaded,
)
from tests.waiting import until

WAIT = 90_000  # Milliseconds, generous enough for a busy machine.
LIST = "/admin/jobs/backupjob/"

HIDE = """(state) => {
    Object.defineProperty(document, "hidden", { value: state === "hidden", configurable: true });
    Object.defineProperty(document, "visibilityState", { value: state, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""


LISTENING = 'LISTEN "pgbr_accounts"'  # The listener's last statement when it starts.
PROBES = (MAY_BE_READ_ONLY, READ_ONLY)  # Its periodic probes afterwards, which workers also send.


def sessions(*queries: str) -> set[int]:
    """Return the other sessions that have been idle for half a second after one of the queries.

    A page's connection is probed too, but runs its next query immediately.
    """
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND query = ANY(%s) "
            "AND state = 'idle' AND state_change < clock_timestamp() - interval '0.5 s'",
            [list(queries)],
        )
        return {pid for (pid,) in cursor.fetchall()}


def streams_of(page: Page) -> list[str]:
    """Return a list that records when the page's event streams begin and end."""
    found: list[str] = []

    def note(what: str) -> Callable[[Request | Response], None]:
        return lambda seen: found.append(what) if "/api/events" in seen.url else None

    page.on("response", note("begun"))
    page.on("requestfailed", note("ended"))
    page.on("requestfinished", note("ended"))
    return found


def test_one_users_backup_causes_no_live_update_in_another_users_browser(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person("ada", "shop")
    person("eve", "till")
    hers, his = log_in("ada"), log_in("eve")
    his.goto(LIST)
    his.evaluate(
        """() => {
            window.refreshes = 0;
            document.addEventListener("pgbr:refreshed", () => { window.refreshes += 1; });
        }"""
    )
    hers.goto(LIST)
    start_worker()
    ada.back_up(3)
    expect(hers.locator("#result_list .badge-completed")).to_have_count(1, timeout=WAIT)
    assert his.evaluate("window.refreshes") == 0
    expect(his.locator("#result_list")).to_have_count(0)
    expect(his.locator(".toast")).to_have_count(0)


@pytest.mark.parametrize("site", [{"SSE_MAX_CLIENTS": 1}], indirect=True)
def test_page_beyond_sse_max_clients_falls_back_to_polling_and_shows_completion(
    person: MakePerson, log_in_allowing_errors: LogIn, start_worker: Any
) -> None:
    ada = person()
    first = log_in_allowing_errors()
    answers: list[int] = []
    first.on("response", lambda got: answers.append(got.status) if "/api/events" in got.url else None)

    def streams() -> bool:
        """Reload on 503, because the previous page's stream may still hold the only slot."""
        if answers[-1:] == [503]:
            answers.clear()
            first.reload()
        return answers[-1:] == [200]

    first.goto(LIST)
    until_seen(first, streams, "its stream is open")
    second = log_in_allowing_errors()
    second.goto(LIST)
    mark_page(second)
    expect(second.locator(LIVE_INDICATOR)).to_have_text("Updating every 5 seconds.", timeout=WAIT)
    start_worker()
    ada.back_up(3)
    expect(second.locator("#result_list .badge-completed")).to_have_count(1, timeout=WAIT)
    expect(second.get_by_text("Backup of shop completed")).to_be_visible(timeout=WAIT)
    assert was_not_reloaded(second)
    expect(first.locator("#result_list .badge-completed")).to_have_count(1, timeout=WAIT)
    expect(first.locator(LIVE_INDICATOR)).to_have_count(0)


def test_hidden_tab_closes_its_event_stream_and_catches_up_when_visible(
    person: MakePerson, log_in: LogIn, start_backup: BackUp
) -> None:
    ada = person()
    job = start_backup(ada)
    page = log_in()
    seen = streams_of(page)
    page.goto(LIST)
    mark_page(page)
    expect(page.locator("#result_list .badge-running")).to_have_count(1)
    until_seen(page, lambda: seen[-1:] == ["begun"], "the stream is open")
    page.evaluate(HIDE, "hidden")
    until_seen(page, lambda: seen[-1:] == ["ended"], "the stream is closed")
    ada.cancel(job)
    expect(page.locator("#result_list .badge-running")).to_have_count(1)
    page.evaluate(HIDE, "visible")
    expect(page.locator("#result_list .badge-cancelled")).to_have_count(1, timeout=WAIT)
    expect(page.get_by_role("status").filter(has_text="was cancelled")).to_be_visible()
    assert seen[-1] == "begun"
    assert was_not_reloaded(page)


def test_open_page_reconnects_and_catches_up_after_a_web_server_restart(
    site: Site, person: MakePerson, log_in_allowing_errors: LogIn, start_backup: BackUp
) -> None:
    ada = person()
    job = start_backup(ada)
    page = log_in_allowing_errors()
    page.goto(page_of(job))
    mark_page(page)
    site.stop()
    expect(page.locator(LIVE_INDICATOR)).to_contain_text("pgbr is unreachable", timeout=WAIT)
    ada.cancel(job)
    site.start()
    expect(page.locator("h1 .badge-cancelled")).to_be_visible(timeout=WAIT)
    expect(page.locator(LIVE_INDICATOR)).to_have_count(0, timeout=WAIT)
    assert was_not_reloaded(page)


def test_open_page_misses_no_update_when_the_listen_connection_is_terminated(
    person: MakePerson, log_in: LogIn, start_backup: BackUp
) -> None:
    ada = person()
    job = start_backup(ada)
    page = log_in()
    page.add_init_script("window.setInterval = () => 0")  # No polling: only the stream can update the page.
    page.goto(LIST)
    mark_page(page)
    expect(page.locator("#result_list .badge-running")).to_contain_text("%")
    before = until(lambda: sessions(LISTENING, *PROBES), "the web server listens") or set()
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(pid) FROM unnest(%s) AS pid", [list(before)])
    ada.cancel(job)
    until(lambda: sessions(LISTENING, *PROBES) - before, "it listens again")
    expect(page.locator("#result_list .badge-cancelled")).to_have_count(1, timeout=WAIT)
    assert was_not_reloaded(page)


def test_logging_out_in_another_tab_shows_a_banner_with_a_login_link(
    person: MakePerson, log_in_allowing_errors: LogIn
) -> None:
    ada = person()
    page = log_in_allowing_errors()
    page.goto(LIST)
    other = page.context.new_page()
    other.goto("/admin/")
    other.get_by_role("button", name="Log out").click()
    banner = page.get_by_role("alert").filter(has_text="You are logged out.")
    expect(banner).to_be_visible(timeout=WAIT)
    page.get_by_role("link", name="Log in").click()
    page.wait_for_url(re.compile(r"/admin/login/\?next="))
    assert ada.user.pk


def test_many_visible_tabs_leave_connections_free_and_all_update(
    person: MakePerson, log_in: LogIn, start_backup: BackUp
) -> None:
    ada = person()
    job = start_backup(ada, 600)
    oldest = log_in()
    seen = streams_of(oldest)
    oldest.goto(LIST)
    newer = [oldest.context.new_page() for _ in range(6)]
    for tab in newer:
        with tab.expect_response("**/api/events?**"):
            tab.goto(LIST)
    ada.cancel(job)
    for tab in (oldest, *newer):
        expect(tab.locator("#result_list .badge-cancelled")).to_have_count(1, timeout=WAIT)
    expect(oldest.locator(LIVE_INDICATOR)).to_have_text("Updating every 5 seconds.")

    for tab in newer:
        tab.goto("about:blank")
    until_seen(oldest, lambda: seen[-1] == "begun", "the oldest tab streams again")
    expect(oldest.locator(LIVE_INDICATOR)).to_have_count(0)
