"""Admin pages for databases."""
