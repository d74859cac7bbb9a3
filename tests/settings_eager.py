"""Settings for a worker that runs every maintenance task twice a second, with the usual leases and ages."""

from pgbr.settings import *  # noqa: F403
from pgbr.settings import INSTALLED_APPS

LONGEST_INTERVAL = 0.5
INSTALLED_APPS = [*INSTALLED_APPS, "tests.eager.Eager"]
