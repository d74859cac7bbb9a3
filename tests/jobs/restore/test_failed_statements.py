"""The count of failed statements survives a worker that dies right after the swap."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest
from psycopg import sql

from jobs.models import RestoreJob
from jobs.target import settings
from tests import servers
from tests.jobs.backup.conftest import MakeSource
from tests.jobs.restore.conftest import Restores, completed
from tests.jobs.restore.helpers import again

pytestmark = pytest.mark.django_db(transaction=True)


def test_a_resumed_restore_still_reports_failed_statements(
    restores: Restores, make_source: MakeSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = make_source(17, "CREATE TABLE orders AS SELECT 1 AS n")
    with psycopg.connect(shop.url) as session:
        only_here = sql.SQL("CREATE TABLE lost (n int CHECK (current_database() = {}))")
        session.execute(only_here.format(session.info.dbname))
        session.execute("INSERT INTO lost VALUES (1)")
    backup = restores.backups.take(shop.url, {}, name="shop")
    stored_before_swap: list[int] = []
    finish = settings.apply_settings  # the last step before the swap

    def record_and_finish(*arguments: Any, **keywords: Any) -> list[str]:
        stored_before_swap.append(RestoreJob.objects.get().failed_statements)
        return finish(*arguments, **keywords)

    monkeypatch.setattr(settings, "apply_settings", record_and_finish)
    server = servers.get(17)
    name = restores.target(server, "CREATE TABLE orders AS SELECT 1 AS n")
    first = completed(
        restores.take(restores.at(server, name), backup, "replace", name, {"accept_errors": True})
    )
    row = completed(again(restores, first, failed_statements=stored_before_swap[0]))
    assert (row.failed_statements, row.warnings[0]) == (1, "1 statement failed.")
