"""Admin pages for storages."""
