"""A user who follows the Restore button's recommendation, and presses only what the pages offer."""

import html
import re
from dataclasses import dataclass, field

from django.test import Client
from django.urls import reverse

from jobs.models import RestoreJob
from tests.abuse.pages import Page
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.streamed import Streamed
from tests.jobs.repair.test_bursts import record_large_transactions
from tests.jobs.repair.test_guided import guided
from tests.jobs.row_history.recorded import mark_caught_up

MAX_JOBS = 8
RECOMMENDED = re.compile(r'<section class="panel proposal recommended">.*?</section>', re.DOTALL)


@dataclass
class Follower:
    """`proposals` has the text of each recommendation that was followed, and `jobs` the jobs that ran."""

    shop: Streamed
    client: Client
    proposals: list[str] = field(default_factory=list)
    jobs: list[RestoreJob] = field(default_factory=list)

    @classmethod
    def start(cls, repairs, statements):
        """Create the tables before the base backup, so that their creation is no part of the accident."""
        shop = repairs.start(f"{statements}; ANALYZE")
        record_large_transactions(shop)
        return cls(shop, guided(shop, "SELECT 1"))

    def store(self):
        self.shop.store()
        mark_caught_up(self.shop.server)

    def alarms(self):
        self.store()
        page = self.client.get(reverse("admin:index")).text
        return [
            html.unescape(url) for url in re.findall(r'href="([^"]*)" aria-label="Get the data back', page)
        ]

    def follow(self) -> RestoreJob:
        """Start at the oldest alarm, and return the job that completes."""
        url = self.alarms()[-1]
        while len(self.jobs) < MAX_JOBS:
            job = self._carry_out(self.client.get(url, follow=True).text)
            if job.status == "completed":
                return job
            button = re.search(r'href="([^"]*)">Try the next way', self.page_of(job))
            assert button, f"The page of a failed job offers no next way: {job.error}"
            url = html.unescape(button[1])
            self.store()
        raise AssertionError(f"No way works: {[job.error for job in self.jobs]}")

    def page_of(self, job):
        return self.client.get(job.kind.url(job.pk)).text

    def _carry_out(self, guide):
        proposal = RECOMMENDED.search(guide)
        assert proposal, f"Nothing is recommended after {[job.error for job in self.jobs]}: {_notices(guide)}"
        self.proposals.append(html.unescape(re.sub(r"\s*<[^>]*>\s*", " ", proposal[0])))
        if forms := Page(proposal[0]).forms:
            job = self._run(self.client.post(forms[0].action, forms[0].fields))
            while job.status == "completed" and job.mode == "preview":
                job = self._decide(job)
            return job
        review = self.client.get(html.unescape(re.search(r'href="([^"]*)"[^>]*>Review ', proposal[0])[1]))
        return self._confirm(review.text, Page(review.text).forms[-1], {})

    def _decide(self, preview):
        """Apply a preview. If it asks, select all changes, and leave the rows with conflicts as they are."""
        text = self.page_of(preview)
        (form,) = (form for form in Page(text).forms if form.action.endswith("/apply/"))
        answers = {"skip_conflicts": "on"}
        if "group" not in form.fields:
            answers["group"] = re.findall(r'name="group" value="([^"]*)"', text)
        return self._confirm(text, form, answers)

    def _confirm(self, text, form, answers):
        risks = re.findall(r'name="accept" value="([^"]*)"', text)
        answers |= {"step": "go", "word": "shop", "accept": risks}
        return self._run(self.client.post(form.action, form.fields | answers))

    def _run(self, response):
        assert response.status_code == 302, _notices(response.text)
        self.jobs.append(run_queued())
        return self.jobs[-1]


def _notices(text):
    return re.findall(r'class="(?:notice notice-bad|error|problem)[^>]*>(.*?)</[pl]', text, re.DOTALL)
