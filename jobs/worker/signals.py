"""Signal delivery through a pipe that an event loop can wait on.

The handlers do nothing, because taking a lock in one (Event.set, logging) can deadlock the interrupted
thread.
"""

from __future__ import annotations

import os
import select
import signal
from contextlib import suppress


class WakePipe:
    """A pipe that wakes a waiting loop when a signal arrives or any thread calls `wake`."""

    def __init__(self, *signals: int) -> None:
        self._read, self._write = os.pipe()
        for end in (self._read, self._write):
            os.set_blocking(end, False)
            os.set_inheritable(end, False)
        self._signals = signals
        signal.set_wakeup_fd(self._write, warn_on_full_buffer=False)
        for number in signals:
            signal.signal(number, lambda *_: None)  # Only a signal with a handler reaches the pipe.

    def wake(self) -> None:
        with suppress(BlockingIOError):  # If the pipe is full, the loop wakes anyway.
            os.write(self._write, b"\0")

    def wait(self, seconds: float) -> list[int]:
        """Wait for a wakeup or the timeout, and return the signals received."""
        # select() cannot handle descriptors above 1023, which a busy process may have.
        waiting = select.poll()
        waiting.register(self._read, select.POLLIN)
        waiting.poll(max(0.0, seconds) * 1000)
        try:
            received = os.read(self._read, 4096)
        except BlockingIOError:
            return []
        return [number for number in received if number in self._signals]

    def ignore(self) -> None:
        """Ignore this pipe's signals from now on, even at interpreter exit, which resets Python handlers."""
        for number in self._signals:
            signal.signal(number, signal.SIG_IGN)

    def close(self) -> None:
        """Restore the default signal handlers and close the pipe, as a forked child must."""
        signal.set_wakeup_fd(-1)
        for number in self._signals:
            signal.signal(number, signal.SIG_DFL)
        os.close(self._read)
        os.close(self._write)


def ignore_terminal_signals() -> None:
    """Ignore SIGINT and SIGHUP in a child process.

    Ctrl-C and a closing terminal signal the whole process group. The supervisor responds by sending SIGTERM.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)


def unless_ignored(number: int) -> list[int]:
    """Return [number], or [] if this process was started with the signal ignored (as by nohup)."""
    return [] if signal.getsignal(number) is signal.SIG_IGN else [number]
