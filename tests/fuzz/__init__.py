"""Fuzz tests with independent oracles: libpq, psql, pg_dump, pg_restore and croniter."""
