"""A limit on the slot's WAL that disappears after point-in-time recovery was enabled."""

import re

import pytest

from dashboard.health.pitr_problems import problems_of
from jobs.pitr.source import logins
from tests.dashboard.management.conftest import call
from tests.jobs.pitr.enabling import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.waiting import until

__all__ = ["call"]

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

UNLIMITED = ("ALTER SYSTEM RESET max_slot_wal_keep_size", "SELECT pg_reload_conf()")


@pytest.mark.parametrize("has_sql", [True, False])
def test_unlimited_wal_is_a_problem_until_it_is_limited_or_allowed(
    source, shop, superuser, call, monkeypatch, has_sql
):
    def problems_after(statements, limit):
        run(source, *statements)
        until(lambda: run(source, "SHOW max_slot_wal_keep_size") == [limit], "the setting applies")
        return problems_of(streamer.step())

    with streaming(protect(shop, superuser)) as streamer:
        streamer.catch_up()
        if not has_sql:
            monkeypatch.setattr(logins, "connect_anyhow", lambda _, *rest: logins.connect_physical(*rest))
        (problem,) = problems_after(UNLIMITED, "-1")
        assert (problem.kind.short_key, problem.is_warning) == ("unlimited_wal", False)
        assert f":{source.port}" in problem.detail
        assert problems_after(re.findall("(?:ALTER|SELECT) .*?;", problem.remedy), "10GB") == []

        assert problems_after(UNLIMITED, "-1")
        call("enable_pitr", "shop", "--allow-unlimited-wal")
        assert problems_of(streamer.step()) == []
