"""The activity feed: jobs and audit events in one filtered, paginated list."""

from jobs.history.feed.filters import MAX_SEARCHED_ROWS, EntryKind, FeedCursor, FeedFilter
from jobs.history.feed.query import FeedEntry, FeedPage, read_page

__all__ = ["MAX_SEARCHED_ROWS", "EntryKind", "FeedCursor", "FeedEntry", "FeedFilter", "FeedPage", "read_page"]
