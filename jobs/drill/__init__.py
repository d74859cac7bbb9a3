"""Drills: automatic restore tests that compare the result with the backup's fingerprint or the source."""
