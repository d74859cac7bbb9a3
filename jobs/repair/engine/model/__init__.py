"""The changes that a repair takes back, and the report with its conflicts and advice. None needs a server."""
