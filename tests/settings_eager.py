"""Settings for a worker that runs every maintenance task twice a second, with the usual leases and ages."""

from pgbr.settings import *  # noqa: F403
from pgbr.settings import UPKEEP_DUTIES

UPKEEP_DUTIES = [(path, group, 0.5) for path, group, _ in UPKEEP_DUTIES]
