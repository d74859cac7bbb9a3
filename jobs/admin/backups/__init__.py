"""Admin pages for backups."""
