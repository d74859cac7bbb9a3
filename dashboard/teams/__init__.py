"""Teams in the dashboard: the team that a request acts in, and the pages that manage teams."""
