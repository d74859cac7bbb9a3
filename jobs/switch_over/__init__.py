"""Switch over: point a database's entry at the server to which it was migrated or restored."""
