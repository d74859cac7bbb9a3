"""The activity feed: jobs and audit events in one filtered, paginated list."""
