"""The database that a job writes to: locking, creating and swapping it, and working in its tables."""
