"""Benchmarks of pgbr's memory use and its overhead over the PostgreSQL tools. See README.md."""
