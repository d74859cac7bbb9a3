"""The database that a refresh keeps for Undo accepts no connections."""

from __future__ import annotations

from datetime import timedelta
from unittest.mock import Mock

import psycopg
import pytest
from django.urls import reverse

from jobs.target import swap
from jobs.undo import operations
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.restore.conftest import completed
from tests.schedules.refresh.conftest import Site

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def assert_only_staging_is_open(site: Site, email: str) -> None:
    assert site.sql("SELECT DISTINCT email FROM people", role=servers.APP) == [(email,)]
    (kept,) = site.extra_databases()
    with pytest.raises(psycopg.OperationalError, match="not currently accepting connections"):
        site.sql("SELECT 1", kept, servers.APP)


def test_only_the_target_is_open_after_any_failed_or_interrupted_swap(site: Site) -> None:
    row = completed(site.refresh())
    assert_only_staging_is_open(site, "nobody")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(swap, "find_database_oid", Mock(return_value=None))
        assert site.refresh().status == "failed"
        with pytest.raises(swap.SwapFailed):
            operations.undo(row, by=row.user)
    assert_only_staging_is_open(site, "nobody")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(operations, "record_swap", Mock(side_effect=SystemExit))
        with pytest.raises(SystemExit):
            operations.undo(row, by=row.user)
    assert_only_staging_is_open(site, "tester")
    operations.undo(row, by=row.user)
    assert_only_staging_is_open(site, "tester")

    operations.redo(row, by=row.user)
    assert_only_staging_is_open(site, "nobody")
    operations.drop_previous(row, by=row.user)
    assert site.extra_databases() == set()


def test_undo_says_beforehand_that_the_previous_copy_may_be_unscrubbed(site: Site, client, call) -> None:
    row = completed(site.refresh())
    client.force_login(row.user)
    assert "not scrubbed" in client.get(reverse("admin:jobs_restorejob_undo", args=[row.pk])).text
    command = ("undo_restore", str(row.pk), "--user", row.user.username)
    assert "not scrubbed" in call(*command).err
    assert "not scrubbed" in call(*command, "--yes").out


def test_the_database_from_before_the_first_refresh_outlives_later_refreshes(site: Site) -> None:
    first, _, last = (completed(site.refresh()) for _ in range(3))

    first.refresh_from_db()
    assert site.extra_databases() == {first.kept_name, last.kept_name}
    assert first.kept_until - first.completed_at > timedelta(days=7)
