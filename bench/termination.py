"""Signal handling that lets a terminated benchmark stop the processes it started."""

from __future__ import annotations

import signal
import sys


def exit_on_sigterm() -> None:
    """Make SIGTERM raise `SystemExit`, so that context managers and finally blocks run."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
