"""The row of a history from which a user starts a preview, so that the preview can open with it."""

from __future__ import annotations

from collections.abc import Collection

from django.contrib.auth.models import User

from jobs.models import RestoreJob
from jobs.repair.engine.model.conventions import title_columns
from jobs.repair.engine.model.headline import Origin
from jobs.repair.engine.model.report import short_title
from jobs.row_history.display import shown_changes
from jobs.row_history.stored import view_newest


def find_origin(row: RestoreJob, transactions: Collection[str], *, by: User) -> Origin | None:
    """Return the first row that a history shows for some transactions. Raises like `view_history`."""
    result = view_newest(row, by=by)
    if result is None:
        return None
    for entry in (*result.unmasked.entries, *result.unmasked.inserted):
        if entry.transaction in transactions and entry.changes:
            change = shown_changes(entry, is_search=bool(result.query.search))[0]
            titles = [change.labels[name] for name in title_columns(tuple(change.labels))]
            columns = list(change.new or ()) if change.kind == "updated" else []
            return Origin(change.table, change.kind, change.key, short_title("".join(titles[:1])), columns)
    return None
