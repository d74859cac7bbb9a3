"""The embedded PostgreSQL server, which holds the metadata database unless DATABASE_URL is set."""
