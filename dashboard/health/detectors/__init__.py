"""The functions that find problems. Each takes a `Scope`, and is listed in `dashboard.health.current`."""
