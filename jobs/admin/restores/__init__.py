"""Admin pages for restores."""
