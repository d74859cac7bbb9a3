from __future__ import annotations

import pytest
from django.db import transaction

from jobs.db.sql import fetch_rows
from jobs.queue.claim import claim
from jobs.queue.heartbeat import send_heartbeats
from tests.conftest import Enqueue

pytestmark = pytest.mark.django_db(transaction=True)

WRITTEN = """
SELECT n_tup_upd AS times, n_tup_hot_upd AS past_the_indexes
FROM pg_stat_xact_user_tables WHERE relname = 'job_queue'
"""


def test_a_sign_of_life_writes_to_no_index(enqueue: Enqueue) -> None:
    """A job of a day is stamped 5760 times: were heartbeat_at in an index, each would go into all of them."""
    for _ in range(5):
        enqueue()
    claims = [job.claim_id for job in claim("backup", 5, "w")]
    with transaction.atomic():
        (before,) = fetch_rows(WRITTEN, {})
        for _ in range(6):
            assert len(send_heartbeats(claims)) == 5
        (after,) = fetch_rows(WRITTEN, {})
    assert after["times"] - before["times"] == 30
    # Not where a page is full: the row goes to another one, and into the indexes.
    assert after["past_the_indexes"] - before["past_the_indexes"] >= 15
