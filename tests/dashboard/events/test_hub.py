from __future__ import annotations

import gc
import os
import socket
import time
from typing import Any
from weakref import WeakMethod

import psycopg
import pytest
from django.db import connection
from django.db.backends.postgresql.base import DatabaseWrapper
from pytest_django.fixtures import Settings

from dashboard.events import hub as events_hub
from dashboard.events.disconnects import DisconnectWatcher
from dashboard.events.hub import ACCOUNTS_CHANNEL, Hub, HubFull
from dashboard.events.sse import EventStream
from dashboard.server import memory
from jobs.queue.notify import EVENTS
from tests.dashboard.events.conftest import heard, listens, notify, quiet, tell
from tests.waiting import until
from tests.workers import database_url

ADA, EVE, GRACE = 101, 102, 103


def end_listener(hub: Hub) -> None:
    """The server ends its session."""
    listener: Any = hub._listener
    with psycopg.connect(database_url(), autocommit=True) as session:
        session.execute("SELECT pg_terminate_backend(%s)", [listener._connection.info.backend_pid])


def test_each_account_hears_of_its_own_jobs_in_order_and_of_no_other(hub: Hub) -> None:
    ada, both = (hub.subscribe(ADA, hub.token(ADA)) for _ in range(2))
    eve, before = hub.subscribe(EVE, hub.token(EVE)), hub.token(EVE)
    told = [tell(ADA, event, job) for job in "ab" for event in ("progress", "completed")]
    quiet(hub)
    assert heard(ada) == heard(both) == told
    assert eve.take(0) == []
    assert hub.token(EVE) == before, "not even its count moves"


def test_a_token_tells_whether_something_came_between_page_and_subscription(hub: Hub) -> None:
    page = hub.token(ADA)
    assert hub.subscribe(ADA, page).take(0) == []
    tell(EVE)
    quiet(hub)
    assert hub.subscribe(ADA, page).take(0) == [], "what happens to others does not matter"
    tell(ADA)
    quiet(hub)
    assert heard(hub.subscribe(ADA, page)) == [None]
    assert heard(hub.subscribe(ADA, "")) == [None]
    assert hub.subscribe(ADA, hub.token(ADA)).take(0) == []


def test_the_last_letter_of_a_stream_is_where_the_next_one_begins(hub: Hub) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    for _ in range(3):
        tell(ADA, "progress", "a")
    quiet(hub)
    letters = box.take(0)
    assert letters
    assert letters[-1].token == hub.token(ADA)


def test_when_the_listener_is_cut_off_everybody_is_told_to_look(hub: Hub) -> None:
    boxes = [hub.subscribe(user, hub.token(user)) for user in (ADA, EVE)]
    page = hub.token(ADA)
    end_listener(hub)
    tell(ADA, "completed")
    assert [heard(box) for box in boxes] == [[None], [None]]
    assert heard(hub.subscribe(ADA, page)) == [None], "a page of before has to look again, too"
    again = tell(ADA, "completed")
    assert heard(boxes[0]) == [again]


def test_without_a_database_streams_begin_and_are_told_to_look_once_it_is_back(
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
        assert heard(box) == [None]
    finally:
        hub.stop()


def test_a_pooler_is_passed_by(hub: Hub, settings: Settings, monkeypatch: pytest.MonkeyPatch) -> None:
    """DATABASE_DIRECT_URL is where LISTEN goes, as impatient as every connection of ours."""
    settings.DATABASE_DIRECT_URL = database_url() + "?application_name=direct"
    end_listener(hub)
    box = hub.subscribe(ADA, hub.token(ADA))
    assert heard(box) == [None]
    listener: Any = hub._listener
    given = listener._connection.info.get_parameters()
    assert (given["application_name"], given["tcp_user_timeout"]) == ("direct", "30000")
    told = tell(ADA)
    assert heard(box) == [told]


NO_MESSAGES = [
    "", "{", "[]", "{}", '{"user": []}', '{"user": "x", "queue": 1}', "7", '{"user": Infinity}',
    "[" * 7000, '{"user": ' * 800, '{"user": %s}' % ("9" * 5000),
]  # fmt: skip


@pytest.mark.parametrize("payload", NO_MESSAGES, ids=lambda payload: payload[:12])
def test_what_is_no_message_of_ours_is_passed_over(hub: Hub, payload: str) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    notify(EVENTS, payload)
    notify(ACCOUNTS_CHANNEL, payload if payload != "7" else "x")
    told = tell(ADA)
    assert heard(box) == [told]
    assert hub.alive


def test_there_are_no_more_than_the_cap_and_who_leaves_makes_room(hub: Hub, settings: Settings) -> None:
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


def test_who_has_the_most_gives_up_its_oldest_for_a_newcomer(hub: Hub, settings: Settings) -> None:
    settings.SSE_MAX_CLIENTS = 4
    many = [hub.subscribe(ADA, hub.token(ADA)) for _ in range(4)]
    with pytest.raises(HubFull):
        hub.subscribe(ADA, "")  # alone, it has the cap
    few = [hub.subscribe(EVE, hub.token(EVE)) for _ in range(2)]
    assert [box.take(0) for box in many] == [None, None, [], []]
    assert [box.take(0) for box in few] == [[], []]
    for user in (ADA, EVE):
        with pytest.raises(HubFull):
            hub.subscribe(user, "")  # both have two: nobody pushes the other out
    third = hub.subscribe(GRACE, hub.token(GRACE))
    assert hub.streams == 4
    told = tell(GRACE)
    assert heard(third) == [told]
    for box in [*many, *few, third]:
        hub.unsubscribe(box)
    assert hub.streams == 0


def test_an_answer_that_is_never_sent_takes_no_place(hub: Hub) -> None:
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


def test_who_hangs_up_is_noticed_at_once(hub: Hub) -> None:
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


def test_who_says_something_on_a_stream_keeps_nobody_busy(hub: Hub) -> None:
    client, server = socket.socketpair()
    with client, server:
        box = hub.subscribe(ADA, hub.token(ADA), server)
        client.send(b"hello")
        start = time.process_time()
        quiet(hub)
        assert box.take(0.3) == []
        assert time.process_time() - start < 0.25


def test_numbers_of_closed_sockets_are_used_again(hub: Hub) -> None:
    for _ in range(200):
        client, server = socket.socketpair()
        box = hub.subscribe(ADA, hub.token(ADA), server)
        client.close()
        assert box.take(10) is None
        hub.unsubscribe(box, server)
        server.close()
    assert hub.streams == 0


def test_the_listener_may_get_the_number_of_a_socket_that_was_closed_without_a_word(hub: Hub) -> None:
    client, server = socket.socketpair()
    ear, bell = socket.socketpair()
    number, sockets, box = server.fileno(), DisconnectWatcher(), hub.subscribe(ADA, "")
    with client, ear, bell:
        sockets.watch(server, WeakMethod(box.abort))
        sockets.wait(0, None)
        server.close()
        os.dup2(ear.fileno(), number)
        sockets.wait(0, number)
        os.close(number)
    sockets.close()


def test_an_account_that_changed_has_to_ask_again(hub: Hub) -> None:
    ada, eve = hub.subscribe(ADA, hub.token(ADA)), hub.subscribe(EVE, hub.token(EVE))
    notify(ACCOUNTS_CHANNEL, str(ADA))
    assert ada.take(10) is None
    assert eve.take(0) == []


def test_after_the_end_there_are_no_more(hub: Hub) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    events_hub.end_streams()
    assert box.take(10) is None
    with pytest.raises(HubFull):
        hub.subscribe(ADA, "")


def test_a_hub_that_broke_is_made_anew(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    monkeypatch.setattr(hub, "_publish", lambda *_: 1 / 0)
    tell(ADA)
    assert box.take(10) is None, "its streams end, browsers connect again"
    until(lambda: not hub.alive, "it breaks")
    new = events_hub.get_hub()
    assert new is not None
    try:
        until(lambda: listens(new), "it listens")
        box = new.subscribe(ADA, new.token(ADA))
        told = tell(ADA)
        assert heard(box) == [told]
    finally:
        new.stop()


def test_a_forked_child_has_none_and_harms_none(hub: Hub) -> None:
    box = hub.subscribe(ADA, hub.token(ADA))
    child = os.fork()
    if child == 0:
        gc.collect()
        os._exit(0 if events_hub.get_hub() is None else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    told = tell(ADA)
    assert heard(box) == [told]


def test_memory_is_given_back_when_a_crowd_has_left(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    given_back = list[int]()
    monkeypatch.setattr(memory, "release_memory", lambda: given_back.append(hub.streams))
    monkeypatch.setattr(events_hub, "TRIM_DELAY_SECONDS", 0.0)
    boxes = [hub.subscribe(ADA, "") for _ in range(events_hub.TRIM_AFTER_STREAMS + 1)]
    quiet(hub)
    assert given_back == []
    for box in boxes[1:]:
        hub.unsubscribe(box)
    quiet(hub)
    quiet(hub)
    assert given_back == [1]


def test_without_a_server_there_is_no_hub(db: None) -> None:
    assert events_hub.get_hub() is None
