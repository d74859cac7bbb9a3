"""Settings that run upkeep tasks at least once a second and shorten delays too long for a test."""

from pgbr.settings import *  # noqa: F403
from pgbr.settings import INSTALLED_APPS

LONGEST_INTERVAL = 1.0
INSTALLED_APPS = [*INSTALLED_APPS, "tests.hasty.Hasty", "tests.eager.Eager"]
