"""Repair rows from a provider's clones: add them, dump their tables, start the preview and forget them."""
