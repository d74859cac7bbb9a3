"""Pre-flight checks: pure functions that compare a dump with its target before a restore."""
