"""Locking the tables and carrying out a finished plan."""
