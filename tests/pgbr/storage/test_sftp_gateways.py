"""The SFTP store on an imitation of gateways, which answer slowly and cannot append to a file."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from pgbr.storage.base import StoreInterrupted
from pgbr.storage.sftp import session as protocol
from pgbr.storage.sftp import writer as writing
from pgbr.storage.sftp.session import WINDOW_BYTES, Packet, Session
from pgbr.storage.sftp.store import SftpStore
from tests.pgbr.storage.sftp_server import KEY, LARGE, failure, files, store_with_forced_command
from tests.pgbr.storage.sftp_server import server as server
from tests.pgbr.storage.stores import save, sha, write_chunks
from tests.sshd import Sshd

pytestmark = pytest.mark.slow
Gateway = Callable[..., SftpStore]
HALF = 3 * WINDOW_BYTES // 2


def configure_gateway(server: Sshd, **habits: Any) -> None:
    server.write("habits.new", json.dumps(habits)).replace(server.folder / "habits")


@pytest.fixture
def gateway(server: Sshd) -> Gateway:
    def start(*, retry_seconds: float = 60, **habits: Any) -> SftpStore:
        script = server.write("gateway.py", Path(__file__).with_name("sftp_gateway.py").read_text())
        configure_gateway(server, **habits)
        command = f"/usr/bin/python3 -IS {script} SERVER {server.folder}/habits"
        (server.home / "backups/db").mkdir(parents=True)
        for path in ("backups", "backups/db"):
            shutil.chown(server.home / path, server.uid, server.gid)
        return store_with_forced_command(server, command, retry_seconds=retry_seconds)

    return start


def stored(server: Sshd) -> dict[str, str]:
    return {path.name: sha(path.read_bytes()) for path in files(server)}


def after_request(monkeypatch: pytest.MonkeyPatch, wanted: Packet, action: Callable[[], object]) -> None:
    """Call `action` once, when the next request of a kind was sent."""
    send, actions = Session.send, [action]

    def send_and_act(session: Session, kind: Packet, *fields: bytes) -> int:
        request = send(session, kind, *fields)
        if kind == wanted and actions:
            actions.pop()()
        return request

    monkeypatch.setattr(Session, "send", send_and_act)


def test_sftp_timeouts_for_fsync_close_and_rename_grow_with_the_file_size(
    server: Sshd, gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = gateway(retry_seconds=0)
    monkeypatch.setattr(Session, "sync_directory", lambda *_: None)
    monkeypatch.setattr(protocol, "SLOW_REQUEST_FACTOR", 0.01, raising=False)
    monkeypatch.setattr(protocol, "SLOW_BYTES_PER_SECOND", 100, raising=False)
    with store.writer(KEY) as large, store.writer("db/small") as small:
        large.write(LARGE[:5000])
        configure_gateway(server, delays={"close": 0.7, "rename": 0.7, "fsync": 0.4})
        large.commit()
        assert failure(small.commit, "did not answer").transient
    assert stored(server) == {"one.dump": sha(LARGE[:5000])}


def test_sftp_close_of_a_small_file_may_exceed_the_normal_response_timeout(
    server: Sshd, gateway: Gateway
) -> None:
    with gateway(retry_seconds=0, delays={"close": 2.5}).writer(KEY) as writer:
        writer._session.transport.seconds = 2  # type: ignore[attr-defined]
        writer.write(b"data")
        writer.commit()
    assert stored(server) == {"one.dump": sha(b"data")}


def test_stop_request_interrupts_a_slow_sftp_close_and_leaves_no_file(
    server: Sshd, gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    closing: list[bool] = []
    with gateway(delays={"close": 600}).writer(KEY, stop=lambda: bool(closing)) as writer:
        after_request(monkeypatch, Packet.CLOSE, lambda: closing.append(True))
        with pytest.raises(StoreInterrupted):
            writer.commit()
    assert stored(server) == {}


@pytest.mark.parametrize("reopen", ["sequential", "truncates", "refused"])
def test_sftp_upload_resumes_after_a_disconnect_on_a_server_that_cannot_append(
    server: Sshd, gateway: Gateway, monkeypatch: pytest.MonkeyPatch, reopen: str
) -> None:
    with gateway(reopen=reopen).writer(KEY) as writer:
        write_chunks(writer, LARGE[:HALF])
        server.drop_connections()
        write_chunks(writer, LARGE[HALF:])
        if reopen == "sequential":  # The second copy goes back to the first name.
            server.drop_connections()
        else:
            after_request(monkeypatch, Packet.CLOSE, server.drop_connections)
        writer.commit()
    assert stored(server) == {"one.dump": sha(LARGE)}


def test_an_upload_waits_until_the_gateway_releases_the_partial_file(
    server: Sshd, gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    with gateway(reopen="sequential", busy=True).writer(KEY) as writer:
        write_chunks(writer, LARGE[:HALF])
        server.drop_connections()
        after_request(monkeypatch, Packet.REMOVE, lambda: configure_gateway(server, reopen="sequential"))
        writer.commit()
    assert stored(server) == {"one.dump": sha(LARGE[:HALF])}


@pytest.mark.parametrize("damage", ["differs from what was sent", "did not keep the partial file"])
def test_data_that_a_gateway_lost_fails_the_upload_with_the_cause(
    server: Sshd, gateway: Gateway, monkeypatch: pytest.MonkeyPatch, damage: str
) -> None:
    monkeypatch.setattr(writing, "KEEP_WAITING_SECONDS", -60, raising=False)
    with gateway(reopen="sequential").writer(KEY) as writer:
        write_chunks(writer, LARGE[:HALF])
        server.drop_connections()
        (part,) = files(server)
        with part.open("r+b") as file:
            file.write(bytes(100))
        if "keep" in damage:
            part.unlink()
        error = failure(writer.commit, f"connection was lost.*{damage}. Run the job again.$")
    assert error.transient
    assert stored(server) == {}


def test_discarding_a_resumed_sftp_upload_removes_the_partial_file_under_its_new_name(
    server: Sshd, gateway: Gateway
) -> None:
    store = gateway(reopen="sequential")
    writer = store.writer(KEY)
    write_chunks(writer, LARGE[:HALF])
    server.drop_connections()
    write_chunks(writer, LARGE[HALF:])
    assert writer.token not in stored(server)
    store.discard(KEY, writer.token)
    assert stored(server) == {}
    writer.abort()


def test_sftp_upload_waits_for_an_unfinished_rename_instead_of_reporting_a_conflict(
    server: Sshd, gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, target, find = gateway(delays={"rename": 600}), server.home / "backups" / KEY, Session.find
    seen: list[int] = []

    def copy_half() -> None:
        server.drop_connections()
        target.write_bytes(b"da")

    def find_and_finish(session: Session, path: str, **options: bool) -> Any:
        found = find(session, path, **options)
        if found and path.endswith(KEY):
            seen.append(found.size)
            target.write_bytes(b"data" if len(seen) > 1 else b"da")
        return found

    after_request(monkeypatch, Packet.RENAME, copy_half)
    monkeypatch.setattr(Session, "find", find_and_finish)
    save(store, KEY, b"data")
    assert stored(server) == {"one.dump": sha(b"data")}


def test_sftp_write_error_mentions_disk_space_only_if_the_server_reports_a_full_disk(
    server: Sshd, gateway: Gateway
) -> None:
    store = gateway(write_error="Bad gateway", no_disk=True)
    error = failure(lambda: save(store, KEY, b"data"), '"Bad gateway". Look for the cause')
    assert "space" not in str(error)
    configure_gateway(server, write_error="write: no space left on device", no_disk=True)
    failure(lambda: save(store, KEY, b"data"), "Free space on the server")


def test_end_of_file_status_means_a_truncated_file_only_when_reading(server: Sshd, gateway: Gateway) -> None:
    store = gateway()
    save(store, KEY, LARGE)
    chunks = store.read(KEY)
    next(chunks)
    (server.home / "backups" / KEY).write_bytes(b"")
    failure(lambda: list(chunks), "truncated while it was being read")

    configure_gateway(server, write_error="unexpected EOF", write_status=protocol.END_OF_FILE)
    failure(lambda: save(store, "db/other", b"data"), '"unexpected EOF". Look for the cause')


@pytest.mark.parametrize("size", [WINDOW_BYTES // 4, len(LARGE)], ids=["all sent", "still sending"])
def test_a_rejected_sftp_write_is_reported_without_waiting_for_the_writes_behind_it(
    server: Sshd, gateway: Gateway, size: int
) -> None:
    store = gateway(retry_seconds=0, write_error="closed pipe", stalls=True)
    failure(lambda: save(store, KEY, LARGE[:size]), '"closed pipe". Look for the cause')
    assert stored(server) == {}


def test_sftp_upload_avoids_the_suffixes_that_nextcloud_forbids(server: Sshd, gateway: Gateway) -> None:
    save(gateway(retry_seconds=0, forbidden_suffixes=[".part", ".filepart"]), KEY, b"dump")
    assert stored(server) == {"one.dump": sha(b"dump")}


@pytest.mark.parametrize("suffix", [".part", ".pgbr-tmp"])
def test_sftp_partial_files_with_either_suffix_are_unlisted_and_discarded(
    server: Sshd, gateway: Gateway, suffix: str
) -> None:
    """Version 1.5.0 wrote `.part`."""
    store = gateway()
    names = [".one.dump.0a", ".one.dump.0a-2", ".one.dump.0b", ".one.dump.json.0c"]
    for name in names:
        (server.home / "backups/db" / f"{name}{suffix}").touch()
    assert list(store.list()) == []
    store.discard(KEY, f".one.dump.0a{suffix}")
    assert set(stored(server)) == {f".one.dump.0b{suffix}", f".one.dump.json.0c{suffix}"}
    store.discard_all(KEY)
    assert set(stored(server)) == {f".one.dump.json.0c{suffix}"}
    store.discard_stale("db/", datetime.now(UTC) + timedelta(minutes=1))
    assert stored(server) == {}
