"""A page that stays open while what it fetches is late, wrong, hostile or too much."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest
from playwright.sync_api import Page, Route, expect

from tests.e2e.live.conftest import (
    LIVE_INDICATOR,
    LogIn,
    MakePerson,
    mark_page,
    page_of,
    until_seen,
    was_not_reloaded,
)

WAIT = 90_000  # Milliseconds, generous enough for a busy machine.
LIST = "/admin/jobs/backupjob/"
TRIGGER_REFRESH = "dispatchEvent(new Event('online'))"
RUNS = "window.ran = (window.ran || 0) + 1"
HOSTILE = f"""<section class="hostile" onmouseover="{RUNS}"><script>{RUNS}</script>
<img src="/x" onerror="{RUNS}">
<svg onload="{RUNS}"><script>{RUNS}</script></svg><iframe srcdoc="<script>parent.{RUNS}</script>"></iframe>
<details open ontoggle="{RUNS}"><summary>more</summary></details></section>"""
FORM_CONTROLS = """<input id="probe" value="as it was"><details id="probe-more"><summary>More</summary>
<input id="probe-box" type="checkbox"></details>"""
# A fake EventSource that the test controls, and slow responses for single jobs.
FLOOD = """
window.EventSource = class extends EventTarget {
  static OPEN = 1;
  readyState = 1;
  constructor() { super(); window.source = this; setTimeout(() => this.onopen(), 0); }
  close() {}
};
const real = window.fetch;
window.asked = { jobs: 0, open: 0, most: 0, pages: 0 };
window.fetch = async (address, options) => {
  const asked = window.asked;
  if (!String(address).startsWith("/api/jobs/")) { asked.pages += 1; return real(address, options); }
  asked.jobs += 1;
  asked.most = Math.max(asked.most, asked.open += 1);
  await new Promise((done) => setTimeout(done, 1500));
  asked.open -= 1;
  const id = String(address).split("/").pop();
  const job = { id, status: "completed", text: "It is done.", url: "/admin/" };
  return new Response(JSON.stringify(job));
};
"""
SEND_EVENT_FLOOD = """async (seconds) => {
  const say = (event, id) =>
    window.source.onmessage({ lastEventId: "", data: JSON.stringify({ queue: "backup", event, id }) });
  for (let tenth = 0; tenth < seconds * 10; tenth += 1) {
    for (let n = 0; n < 100; n += 1) say(n % 10 ? "progress" : "completed", crypto.randomUUID());
    await new Promise((done) => setTimeout(done, 100));
  }
}"""

Answer = Callable[[Route], None]


def with_more(markup: str) -> Answer:
    """The page as it is, with `markup` in its region."""

    def answer(route: Route) -> None:
        found = route.fetch()
        mark = 'data-live="rows"'
        head, _, tail = found.text().partition(mark)
        tag, _, rest = tail.partition(">")
        assert rest
        route.fulfill(response=found, body=f"{head}{mark}{tag}>{markup}{rest}")

    return answer


def rows(page: Page, count: int) -> None:
    expect(page.locator("#result_list tbody tr")).to_have_count(count, timeout=WAIT)


@pytest.mark.parametrize(
    "answer",
    [
        lambda route: route.fulfill(status=500, body="<h1>Error</h1>"),
        lambda route: route.fulfill(body="<form><h1>Log in to the proxy</h1><input name=user></form>"),
        lambda route: route.abort(),
    ],
    ids=["error", "somebody else's login", "no answer"],
)
def test_failed_live_refresh_shows_an_unreachable_notice_and_is_retried(
    person: MakePerson, log_in_allowing_errors: LogIn, answer: Answer
) -> None:
    ada = person()
    ada.ended(status="failed", error="disk full")
    page = log_in_allowing_errors()
    page.goto(LIST)
    mark_page(page)
    page.route(f"**{LIST}", answer)
    ada.ended(status="failed", error="disk full")
    page.evaluate(TRIGGER_REFRESH)
    expect(page.locator(LIVE_INDICATOR)).to_contain_text("pgbr is unreachable", timeout=WAIT)
    rows(page, 1)
    page.unroute(f"**{LIST}")
    rows(page, 2)
    expect(page.locator(LIVE_INDICATOR)).to_have_count(0, timeout=WAIT)
    assert was_not_reloaded(page)


def test_live_refresh_runs_one_request_at_a_time_and_refetches_after_a_stale_one(
    person: MakePerson, log_in: LogIn
) -> None:
    ada = person()
    ada.ended(status="failed", error="disk full")
    page = log_in()
    page.goto(LIST)
    held: list[tuple[Route, str]] = []
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url) if request.url.endswith(LIST) else None)
    page.route(
        f"**{LIST}",
        lambda route: route.continue_() if held else held.append((route, route.fetch().text())),
    )
    page.evaluate(TRIGGER_REFRESH)
    until_seen(page, lambda: len(held) == 1, "it is asked for")
    ada.ended(status="failed", error="disk full")
    for _ in range(20):
        page.evaluate(TRIGGER_REFRESH)
    page.evaluate("new Promise((done) => setTimeout(done, 1500))")  # longer than between two fetches
    assert len(asked) == 1  # one at a time
    route, body = held[0]
    route.fulfill(body=body, content_type="text/html")
    rows(page, 2)


def test_live_refresh_runs_no_scripts_from_the_fetched_html_even_without_csp(
    person: MakePerson, log_in_allowing_errors: LogIn
) -> None:
    """Not even without the Content-Security-Policy."""
    person().ended(status="failed", error="disk full")
    page = log_in_allowing_errors(bypass_csp=True)
    page.goto(LIST)
    page.route(f"**{LIST}", with_more(HOSTILE))
    page.evaluate(TRIGGER_REFRESH)
    hostile = page.locator(".hostile")
    expect(hostile).to_have_count(1, timeout=WAIT)
    hostile.hover()
    hostile.get_by_text("more").click()
    assert page.evaluate("window.ran === undefined")
    assert hostile.locator("script, iframe").count() == 0


def test_live_refresh_keeps_typed_text_open_sections_and_checked_boxes(
    person: MakePerson, log_in: LogIn
) -> None:
    ada = person()
    ada.ended(status="failed", error="disk full")
    page = log_in()
    page.route(f"**{LIST}", with_more(FORM_CONTROLS))
    page.goto(LIST)
    page.get_by_text("More", exact=True).click()
    page.locator("#probe-box").check()
    page.locator("#probe").fill("half typed")
    page.locator("#probe").evaluate("field => field.setSelectionRange(2, 5)")
    ada.ended(status="failed", error="disk full")
    page.evaluate(TRIGGER_REFRESH)
    rows(page, 2)
    expect(page.locator("#probe")).to_have_value("half typed")
    expect(page.locator("#probe")).to_be_focused()
    assert page.locator("#probe").evaluate("field => [field.selectionStart, field.selectionEnd]") == [2, 5]
    expect(page.locator("#probe-box")).to_be_checked()
    expect(page.locator("#probe-box")).to_be_visible()


def test_flood_of_job_events_causes_few_requests_and_at_most_three_toasts(
    person: MakePerson, log_in: LogIn
) -> None:
    person()
    page = log_in()
    page.add_init_script(FLOOD)
    page.goto(LIST)
    page.evaluate(SEND_EVENT_FLOOD, 3)
    words = "More than 50 jobs finished, including 50 completed."
    expect(page.locator(".toast").filter(has_text=words).first).to_be_visible(timeout=WAIT)
    assert page.locator(".toast").count() <= 3
    asked = page.evaluate("window.asked")
    assert asked["most"] <= 50, json.dumps(asked)
    assert asked["pages"] <= 10, json.dumps(asked)


def test_copy_button_restores_its_label_after_repeated_clicks(person: MakePerson, log_in: LogIn) -> None:
    row = person().ended(status="failed", error="disk full")
    page = log_in()
    page.goto(page_of(row.pk))
    button = page.get_by_role("button", name="Copy the command").first
    expect(button).to_have_text("Copy")
    button.click()
    expect(button).not_to_have_text("Copy")
    button.click()
    expect(button).to_have_text("Copy")
    button.click()
    expect(button).not_to_have_text("Copy")
    expect(button).to_have_text("Copy")


def test_text_selection_in_a_job_log_survives_new_log_lines(person: MakePerson, log_in: LogIn) -> None:
    ada = person()
    row = ada.ended(status="running", log="pg_dump: first\n")
    page = log_in()
    page.goto(page_of(row.pk))
    page.evaluate("""() => {
        const text = document.querySelector("pre.log").firstChild;
        getSelection().setBaseAndExtent(text, 9, text, 14);
    }""")
    row.log += "pg_dump: second\n"
    row.save(update_fields=["log"])
    page.evaluate(TRIGGER_REFRESH)
    expect(page.locator("pre.log")).to_contain_text("second", timeout=WAIT)
    assert page.evaluate("String(getSelection())") == "first"
