"""The advice for a mistake in the refresh SQL."""

from __future__ import annotations

import html
import re
import shlex
from pathlib import Path

import pytest
from django.urls import reverse

from jobs.access.roles import Role, set_role
from jobs.history.rerun import rerun_job
from tests.dashboard.management.conftest import Call, call
from tests.dashboard.pages.conftest import browser
from tests.jobs.restore.conftest import completed
from tests.schedules.refresh.conftest import SCRUB, Site

__all__ = ["call"]
pytestmark = pytest.mark.slow


def test_a_typo_in_the_refresh_sql_leads_to_the_schedule(site: Site, call: Call, tmp_path: Path) -> None:
    site.edit(refresh_sql=SCRUB.replace("email", "emial"))
    failed, user = site.refresh(), site.schedule.user
    url = reverse("admin:jobs_restorejob_change", args=[failed.pk])

    def advice() -> str:
        page = html.unescape(browser(user).get(url).content.decode())
        return page.partition('role="alert">')[2].partition("</div>")[0]

    assert "The dump needs" not in str(failed.error)
    assert "different options" not in advice()
    assert "ask an admin" not in advice().lower()
    set_role(user, Role.OPERATOR)
    assert "ask an admin" in advice().lower()
    set_role(user, Role.ADMIN)

    (tmp_path / "scrub.sql").write_text(SCRUB)
    (edit,) = re.findall(r"`[^`]*schedule edit ([^`]*)`", str(failed.error))
    arguments = shlex.split(edit.replace("FILE", str(tmp_path / "scrub.sql")))
    said = call("edit_schedule", *arguments, "--user", user.username)
    assert said.code == 0, said.err
    completed(site.restores.finish(rerun_job(failed.id, by=user, confirmed=True)))
    assert site.sql("SELECT DISTINCT email FROM people") == [("nobody",)]
