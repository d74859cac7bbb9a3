"""A target server that accepts queries and never responds."""

from __future__ import annotations

import subprocess
import sys

from tests.abuse.fakepostgres import FakePostgres

# Other threads must keep running while one cancels a statement. This runs in a subprocess, because
# a process whose threads are all blocked cannot even be interrupted.
CANCELLING = """
import sys, threading, django, psycopg
django.setup()
from jobs.target import sessions
sessions.CANCEL_SECONDS = 1.0
session = psycopg.connect(sys.argv[1], autocommit=True)
def wait():
    try:
        session.execute("SELECT 1")
    except psycopg.Error:
        pass
threading.Thread(target=wait, daemon=True).start()
cancelling = threading.Thread(target=sessions.cancel_statement, args=[session])
cancelling.start()
turns = 0
while cancelling.is_alive():
    cancelling.join(0.01)
    turns += 1
print("turns", turns)
"""


def test_cancelling_a_statement_on_a_hung_server_does_not_block_other_threads() -> None:
    with FakePostgres({}, "hangs") as server:
        url = f"postgresql://u@127.0.0.1:{server.port}/x?sslmode=disable&gssencmode=disable"
        found = subprocess.run(
            [sys.executable, "-c", CANCELLING, url], capture_output=True, text=True, timeout=60, check=True
        )
    words, turns = found.stdout.split()
    assert words == "turns"
    assert int(turns) > 10
