"""A preview's facts about sequences and keys. Finding them takes a reading of all later WAL.

An edit of its selection starts from these facts. They are not among the stored changes, because a repair and
any other preview must find them again.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import Any
from uuid import UUID

from jobs.repair.engine.model.changes import Changes
from jobs.repair.previews import stored
from jobs.target.tables.journal import SequencePosition

PART = "key facts"
POSITIONS = ("sequences", "issued")


def put(job_id: UUID, changes: Changes) -> None:
    """Store the facts, unless keys may have been reused. Their evidence is in files."""
    if changes.reissued:
        return
    facts: dict[str, Any] = {"emptied": changes.emptied, "unchecked": changes.unchecked}
    for name in POSITIONS:
        facts[name] = [asdict(position) for position in getattr(changes, name)]
    stored.put_document(job_id, PART, facts)


def load(job_id: str | None) -> dict[str, Any] | None:
    """Return the facts of a preview as fields of `Changes`, if it has any."""
    facts: dict[str, Any] | None = stored.load_document(UUID(job_id), PART) if job_id else None
    if facts:
        facts["emptied"] = list(map(tuple, facts["emptied"]))
        for name in POSITIONS:
            facts[name] = [SequencePosition(**one | {"key": tuple(one["key"])}) for one in facts[name]]
    return facts
