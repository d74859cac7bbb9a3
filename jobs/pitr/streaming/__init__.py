"""Continuous WAL streaming: one receiver per server, in a worker's `wal` process."""
