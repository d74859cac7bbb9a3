from __future__ import annotations

import gc
import os
import socket
import time
from typing import Any

import psycopg
import pytest
from django.db import connection
from django.db.backends.postgresql.base import DatabaseWrapper
from pytest_django.fixtures import Settings

from dashboard.events import hub as events_hub
from dashboard.events.hub import ACCOUNTS_CHANNEL, Hub, HubFull
from dashboard.events.sse import EventStream
from dashboard.server import memory
from jobs.queue.notify import EVENTS
from tests.dashboard.events.conftest import (
    is_listening,
    next_events,
    notify,
    send_job_event,
    wait_until_processed,
)
from tests.waiting import until
from tests.workers import database_url

ADA, EVE, GRACE = 101, 102, 103


def end_listener(hub: Hub) -> None:
    """Terminate the hub's LISTEN connection on the server."""
    listener: Any = hub._listener
    with psycopg.connect(database_url(), autocommit=True) as session:
        session.execute("SELECT pg_terminate_backend(%s)", [listener._connection.info.backend_pid])


def test_event_hub_delivers_each_user_only_their_own_job_events_in_order(hub: Hub) -> None:
    ada, both = (hub.subscribe(ADA, hub.token(ADA)) for _ in range(2))
    eve, before = hub.subscribe(EVE, hub.token(EVE)), hub.token(EVE)
    told = [send_job_event(ADA, event, job) for job in "ab" for event in ("progress", "completed")]
    wait_until_processed(hub)
    assert next_events(ada) == next_events(both) == told
    assert eve.take(0) == []
    assert hub.token(EVE) == before, "not even its count moves"


def test_subscribing_with_a_page_token_refreshes_only_if_own_events_were_missed(hub: Hub) -> None:
    page = hub.token(ADA)
    assert hub.subscribe(ADA, page).take(0) == []
    send_job_event(EVE)
    wait_until_processed(hub)
    assert hub.subscribe(ADA, page).take(0) == [], "what happens to others does not matter"
    send_job_event(ADA)
    wait_until_processed(hub)
    assert next_events(hub.subscribe(ADA, page)) == [None]
    assert next_events(hub.subscribe(ADA, "")) == [None]
    assert hub.subscribe(ADA, hub.token(ADA)).take(0) == []


def test_last_delivered_event_carries_the_token_for_resuming_the_stream(hub: Hub) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    for _ in range(3):
        send_job_event(ADA, "progress", "a")
    wait_until_processed(hub)
    letters = box.take(0)
    assert letters
    assert letters[-1].token == hub.token(ADA)


def test_lost_listen_connection_sends_a_refresh_to_every_subscriber(hub: Hub) -> None:
    boxes = [hub.subscribe(user, hub.token(user)) for user in (ADA, EVE)]
    page = hub.token(ADA)
    end_listener(hub)
    send_job_event(ADA, "completed")
    assert [next_events(box) for box in boxes] == [[None], [None]]
    assert next_events(hub.subscribe(ADA, page)) == [None], "a page of before has to look again, too"
    again = send_job_event(ADA, "completed")
    assert next_events(boxes[0]) == [again]


def test_streams_opened_during_a_database_outage_get_a_refresh_when_it_ends(
    db: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    away = connection.get_connection_params() | {"host": "127.0.0.1", "port": 1}
    monkeypatch.setattr(DatabaseWrapper, "get_connection_params", lambda _: away)
    hub = Hub()
    try:
        box = hub.subscribe(ADA, hub.token(ADA))
        listener: Any = hub._listener
        until(lambda: listener._failures >= 2, "it has tried")
        assert box.take(0) == []
        monkeypatch.undo()
        assert next_events(box) == [None]
    finally:
        hub.stop()


def test_event_hub_listens_on_database_direct_url_to_bypass_a_pooler(
    hub: Hub, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LISTEN uses DATABASE_DIRECT_URL, with the same timeouts as pgbr's other connections."""
    settings.DATABASE_DIRECT_URL = database_url() + "?application_name=direct"
    end_listener(hub)
    box = hub.subscribe(ADA, hub.token(ADA))
    assert next_events(box) == [None]
    listener: Any = hub._listener
    given = listener._connection.info.get_parameters()
    assert (given["application_name"], given["tcp_user_timeout"]) == ("direct", "30000")
    told = send_job_event(ADA)
    assert next_events(box) == [told]


MALFORMED_PAYLOADS = [
    "", "{", "[]", "{}", '{"user": []}', '{"user": "x", "queue": 1}', "7", '{"user": Infinity}',
    "[" * 7000, '{"user": ' * 800, '{"user": %s}' % ("9" * 5000),
]  # fmt: skip


@pytest.mark.parametrize("payload", MALFORMED_PAYLOADS, ids=lambda payload: payload[:12])
def test_event_hub_ignores_malformed_notify_payloads(hub: Hub, payload: str) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    notify(EVENTS, payload)
    notify(ACCOUNTS_CHANNEL, payload if payload != "7" else "x")
    told = send_job_event(ADA)
    assert next_events(box) == [told]
    assert hub.alive


def test_event_hub_rejects_subscribers_beyond_the_limit_until_one_leaves(
    hub: Hub, settings: Settings
) -> None:
    settings.SSE_MAX_CLIENTS = 2
    first, second = hub.subscribe(ADA, ""), hub.subscribe(EVE, "")
    for user in (ADA, EVE):
        with pytest.raises(HubFull):
            hub.subscribe(user, "")
    hub.unsubscribe(first)
    hub.subscribe(ADA, "")
    hub.unsubscribe(second)
    settings.SSE_MAX_CLIENTS = 0
    with pytest.raises(HubFull):
        hub.subscribe(ADA, "")


def test_full_event_hub_evicts_the_oldest_stream_of_the_user_who_has_the_most(
    hub: Hub, settings: Settings
) -> None:
    settings.SSE_MAX_CLIENTS = 4
    many = [hub.subscribe(ADA, hub.token(ADA)) for _ in range(4)]
    with pytest.raises(HubFull):
        hub.subscribe(ADA, "")  # A single user may fill the limit, but not exceed it.
    few = [hub.subscribe(EVE, hub.token(EVE)) for _ in range(2)]
    assert [box.take(0) for box in many] == [None, None, [], []]
    assert [box.take(0) for box in few] == [[], []]
    for user in (ADA, EVE):
        with pytest.raises(HubFull):
            hub.subscribe(user, "")  # both have two: nobody pushes the other out
    third = hub.subscribe(GRACE, hub.token(GRACE))
    assert hub.streams == 4
    told = send_job_event(GRACE)
    assert next_events(third) == [told]
    for box in [*many, *few, third]:
        hub.unsubscribe(box)
    assert hub.streams == 0


def test_event_stream_response_that_is_never_sent_releases_its_subscription(hub: Hub) -> None:
    client, server = socket.socketpair()
    with client, server:
        stream = EventStream(hub, hub.subscribe(ADA, "", server), server)
        assert hub.streams == 1
        del stream
        gc.collect()
        assert hub.streams == 0
        box = hub.subscribe(ADA, hub.token(ADA), server)  # the next request of the same connection
        client.close()
        assert box.take(10) is None


def test_event_hub_ends_the_streams_of_disconnected_clients_only(hub: Hub) -> None:
    pairs = [socket.socketpair() for _ in range(20)]
    boxes = [hub.subscribe(ADA, hub.token(ADA), server) for _, server in pairs]
    for client, _ in pairs[::2]:
        client.close()
    assert [box.take(10) for box in boxes[::2]] == [None] * 10
    assert [box.take(0) for box in boxes[1::2]] == [[]] * 10
    for box, (client, server) in zip(boxes, pairs, strict=True):
        hub.unsubscribe(box, server)
        server.close()
        client.close()


def test_client_sending_data_on_an_event_stream_causes_no_busy_loop(hub: Hub) -> None:
    client, server = socket.socketpair()
    with client, server:
        box = hub.subscribe(ADA, hub.token(ADA), server)
        client.send(b"hello")
        start = time.process_time()
        wait_until_processed(hub)
        assert box.take(0.3) == []
        assert time.process_time() - start < 0.25


def test_event_hub_detects_disconnects_when_file_descriptors_are_reused(hub: Hub) -> None:
    for _ in range(200):
        client, server = socket.socketpair()
        box = hub.subscribe(ADA, hub.token(ADA), server)
        client.close()
        assert box.take(10) is None
        hub.unsubscribe(box, server)
        server.close()
    assert hub.streams == 0


def test_account_change_ends_only_that_users_event_streams(hub: Hub) -> None:
    ada, eve = hub.subscribe(ADA, hub.token(ADA)), hub.subscribe(EVE, hub.token(EVE))
    notify(ACCOUNTS_CHANNEL, str(ADA))
    assert ada.take(10) is None
    assert eve.take(0) == []


def test_shutdown_ends_event_streams_and_rejects_new_subscribers(hub: Hub) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    events_hub.end_streams()
    assert box.take(10) is None
    with pytest.raises(HubFull):
        hub.subscribe(ADA, "")


def test_crashed_event_hub_ends_its_streams_and_is_replaced(
    hub: Hub, monkeypatch: pytest.MonkeyPatch
) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    monkeypatch.setattr(hub, "_publish", lambda *_: 1 / 0)
    send_job_event(ADA)
    assert box.take(10) is None, "its streams end, browsers connect again"
    until(lambda: not hub.alive, "it breaks")
    new = events_hub.get_hub()
    assert new is not None
    try:
        until(lambda: is_listening(new), "it listens")
        box = new.subscribe(ADA, new.token(ADA))
        told = send_job_event(ADA)
        assert next_events(box) == [told]
    finally:
        new.stop()


def test_forked_child_has_no_event_hub_and_leaves_the_parents_hub_working(hub: Hub) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    child = os.fork()
    if child == 0:
        gc.collect()
        os._exit(0 if events_hub.get_hub() is None else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    told = send_job_event(ADA)
    assert next_events(box) == [told]


def test_event_hub_releases_memory_after_many_streams_have_closed(
    hub: Hub, monkeypatch: pytest.MonkeyPatch
) -> None:
    given_back = list[int]()
    monkeypatch.setattr(memory, "release_memory", lambda: given_back.append(hub.streams))
    monkeypatch.setattr(events_hub, "TRIM_DELAY_SECONDS", 0.0)
    boxes = [hub.subscribe(ADA, "") for _ in range(events_hub.TRIM_AFTER_STREAMS + 1)]
    wait_until_processed(hub)
    assert given_back == []
    for box in boxes[1:]:
        hub.unsubscribe(box)
    wait_until_processed(hub)
    wait_until_processed(hub)
    assert given_back == [1]


def test_no_event_hub_starts_outside_the_web_server(db: None) -> None:
    assert events_hub.get_hub() is None
