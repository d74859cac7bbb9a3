"""Point-in-time recovery: base backups, WAL streaming, recovery windows and recoveries."""
