"""Deciding for each staged row whether to insert, update, delete or leave it, or to report a conflict."""
