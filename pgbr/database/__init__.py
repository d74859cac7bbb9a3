"""The Django database backend for the metadata database (`ENGINE = "pgbr.database"`)."""
