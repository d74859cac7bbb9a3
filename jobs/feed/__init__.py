"""The activity feed: job history and user actions in one chronological list."""

from jobs.feed.reading import Entry, Page, read
from jobs.feed.wanted import NEWEST, Kind, Place, Wanted

__all__ = ["NEWEST", "Entry", "Kind", "Page", "Place", "Wanted", "read"]
