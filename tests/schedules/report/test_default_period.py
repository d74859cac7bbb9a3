"""The period of a report whose start is not given."""

from __future__ import annotations

import io
import json
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import Client
from django.utils import timezone

from schedules.report.period import read_period


@pytest.mark.django_db
@pytest.mark.parametrize("given", [{}, {"until": "2024-02-09"}])
def test_page_and_command_start_the_default_period_at_the_same_time(
    user: User, client: Client, monkeypatch: pytest.MonkeyPatch, given: dict[str, str]
) -> None:
    now = timezone.now()
    monkeypatch.setattr(timezone, "now", lambda: now)
    client.force_login(user)
    out = io.StringIO()

    call_command("report", "--user", user.username, "--json", stdout=out, **given)
    page = client.get("/admin/jobs/report/", given).context

    start = datetime.fromisoformat(json.loads(out.getvalue())["since"])
    assert (page["report"].period.since, page["since"]) == (start, str(start.date()))


@pytest.mark.parametrize("until", ["2024-04-09", "2024-04-10 00:30", "2024-04-10 23:30"])
def test_default_period_starts_at_local_midnight_across_a_clock_change(until: str) -> None:
    period = read_period(None, until, ZoneInfo("Europe/Berlin"))
    assert period.since == datetime(2024, 3, 10, 23, tzinfo=UTC)
