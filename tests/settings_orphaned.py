"""Settings that block a worker's child processes after the fork until their supervisor has died."""

import os

from tests.settings_noop import *  # noqa: F403
from tests.waiting import until

_supervisor = os.getpid()
os.register_at_fork(after_in_child=lambda: until(lambda: os.getppid() != _supervisor, "it is an orphan"))
