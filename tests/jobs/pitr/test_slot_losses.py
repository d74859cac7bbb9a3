"""A slot that keeps disappearing is reported, but not one that a failover or pgbr itself removed."""

from datetime import timedelta

import pytest
from django.utils import timezone

from dashboard.health.pitr_problems import problems_of
from jobs.models.pitr import PitrServer
from jobs.pitr.source import slot_losses
from tests.alerts import pitr_alerts
from tests.jobs.pitr.streamed import fill_segments, run, slot_state
from tests.jobs.pitr.streaming import protect, streaming


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_repeatedly_dropped_slot_is_reported_with_a_patroni_ignore_slots_hint(source, shop, superuser):
    server = protect(shop, superuser)

    def lose_slot():
        run(source, f"SELECT pg_drop_replication_slot('{server.slot_name}')")
        with streaming(server) as streamer:
            streamer.catch_up()
        assert slot_state(source, server)

    PitrServer.objects.update(max_retained_bytes=2**24)
    for _ in range(2):
        with streaming(server) as streamer:
            streamer.catch_up()
            fill_segments(source, 2)
            streamer.monitor.step()
            assert slot_state(source, server) is None
    PitrServer.objects.update(max_retained_bytes=2**30)
    with streaming(server) as streamer:
        streamer.catch_up()
    lose_slot()
    assert not problems_of(server)

    lose_slot()
    (problem,) = problems_of(server)
    assert f"ignore_slots: [{{name: {server.slot_name}, type: physical}}]" in problem.remedy
    assert [one.subject for one in pitr_alerts()] == [f"pitr slot_dropped {server.pk}"]


def test_slot_losses_from_failovers_or_days_ago_are_not_reported():
    def describe(losses):
        return slot_losses.describe(PitrServer(slot_losses=losses))

    first = slot_losses.after_creation([], 1)
    assert describe(slot_losses.after_creation(first, 1))
    assert not describe(slot_losses.after_creation(first, 2))
    old = [{"at": (timezone.now() - timedelta(days=2)).isoformat(), "timeline": 1}]
    assert not describe(slot_losses.after_creation(old, 1))
