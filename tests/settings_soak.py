"""The regular settings, plus an app that writes a memory report when a process receives a signal."""

from pgbr.settings import *  # noqa: F403
from pgbr.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.census.Census"]
