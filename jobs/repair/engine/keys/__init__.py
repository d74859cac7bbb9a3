"""The effects of keys that may have been reused: conflicts, and the sequences to advance."""
