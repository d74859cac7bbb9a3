"""Good writes that continue during a repair."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import psycopg

from tests.jobs.repair.accidents.shop import Writer
from tests.servers import APP, TestServer

# Seconds between writes. At the fast pace throughout, they would replace most of the damaged rows.
SLOW, FAST = 0.2, 0.01


class BusyWriter(Writer):
    """Can write from a thread. There is only one, so that the twin gets the writes in their commit order."""

    pause = SLOW
    unrepaired: psycopg.Connection | None = None

    def keep_unrepaired_copy(self, source: TestServer) -> None:
        """Copy the damaged database, and attempt all further writes there too.

        The judge excuses a conflict only if the repair left its row alone. A snapshot from before the repair
        cannot show that: a row that lost a concurrent write would equal it.
        """
        self.live.close()
        source.execute(f"CREATE DATABASE unrepaired TEMPLATE shop OWNER {APP} STRATEGY FILE_COPY")
        self.reconnect()
        self.unrepaired = psycopg.connect(source.url("unrepaired"), autocommit=True)

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Write until the block ends. Then raise any error that the application got, such as a deadlock."""
        done = threading.Event()

        def write() -> None:
            while not done.wait(self.pause):
                self.write(1)

        with ThreadPoolExecutor(1) as pool:
            thread = pool.submit(write)
            try:
                yield
            finally:
                done.set()
            thread.result()

    def attempt(self, statements: str) -> None:
        super().attempt(statements)
        if self.unrepaired:
            with suppress(psycopg.IntegrityError, psycopg.errors.UndefinedColumn):
                self.unrepaired.execute(statements.encode())

    def close(self) -> None:
        super().close()
        if self.unrepaired:
            self.unrepaired.close()
