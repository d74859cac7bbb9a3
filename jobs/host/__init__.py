"""The machine that this process runs on: its identity, scratch space and PostgreSQL programs."""
