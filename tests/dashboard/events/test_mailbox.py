from __future__ import annotations

import threading

from dashboard.events.mailbox import JobEvent, Mailbox, StreamMessage


def note(job: str, event: str = "progress") -> JobEvent:
    return JobEvent("backup", event, job)


def filled(*notes: JobEvent, capacity: int = 100) -> Mailbox:
    box = Mailbox(1, capacity)
    for number, one in enumerate(notes, 1):
        box.put(one, f"e-{number}")
    return box


def test_event_mailbox_delivers_events_in_order_with_their_resume_tokens() -> None:
    box = filled(note("a"), note("a", "completed"), note("b", "failed"))
    assert box.take(0) == [
        StreamMessage("e-1", note("a")),
        StreamMessage("e-2", note("a", "completed")),
        StreamMessage("e-3", note("b", "failed")),
    ]
    assert box.take(0) == []


def test_queued_progress_events_are_coalesced_per_job_and_keep_the_newest_token() -> None:
    box = filled(note("a"), note("b"), note("a"), note("a"), note("b"))
    assert box.take(0) == [StreamMessage("e-1", note("a")), StreamMessage("e-5", note("b"))]
    box.put(note("a"), "e-6")
    assert box.take(0) == [StreamMessage("e-6", note("a"))]


def test_progress_event_after_a_final_status_is_not_coalesced() -> None:
    box = filled(note("a"), note("a", "failed"), note("a"))
    assert [letter.event for letter in box.take(0) or []] == [note("a"), note("a", "failed"), note("a")]


def test_event_mailbox_overflow_becomes_a_single_refresh() -> None:
    box = filled(*(note(str(number), "completed") for number in range(4)), capacity=3)
    assert box.take(0) == [StreamMessage("e-4", None)]
    box.put(note("x", "completed"), "e-5")
    assert box.take(0) == [StreamMessage("e-5", note("x", "completed"))]


def test_refresh_replaces_the_undelivered_events_in_a_mailbox() -> None:
    box = filled(note("a"), note("b"))
    box.put_refresh("f-2")
    assert box.take(0) == [StreamMessage("f-2", None)]
    box.put(note("a"), "f-3")
    assert box.take(0) == [StreamMessage("f-3", note("a"))]


def test_ended_mailbox_delivers_its_queued_events_and_an_aborted_one_drops_them() -> None:
    ended, cut = filled(note("a")), filled(note("a"))
    ended.end()
    cut.abort()
    assert ended.take(0) == [StreamMessage("e-1", note("a"))]
    assert ended.take(0) is None
    assert cut.take(0) is None


def test_new_event_wakes_a_reader_blocked_on_the_mailbox() -> None:
    box, found = Mailbox(1), list[list[StreamMessage] | None]()
    reader = threading.Thread(target=lambda: found.append(box.take(60)))
    reader.start()
    box.put(note("a"), "e-1")
    reader.join(10)
    assert found == [[StreamMessage("e-1", note("a"))]]
