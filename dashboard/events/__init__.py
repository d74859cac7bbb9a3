"""Live updates through server-sent events (SSE)."""
