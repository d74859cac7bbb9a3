"""Dump files that users upload in order to restore them."""
