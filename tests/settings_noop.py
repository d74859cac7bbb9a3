"""Settings with no-op processors, for testing the queue and the worker."""

from pgbr.settings import *  # noqa: F403
from pgbr.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.idle.Idle"]
