"""Django settings that replace the backup processor with a no-op."""

from pgbr.settings import *  # noqa: F403

PROCESSORS = {"backup": "bench.queues.noop.Noop"}
