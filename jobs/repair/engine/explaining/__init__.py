"""The warnings, the facts for advice and the skipped rows of a finished plan."""
