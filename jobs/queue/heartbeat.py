"""Saying that jobs are still being worked on."""

from __future__ import annotations

from collections.abc import Collection
from uuid import UUID

from jobs.queue import sql
from jobs.queue.rows import rows


def beat(claims: Collection[UUID]) -> dict[UUID, bool]:
    """Stamp all these claims in one statement. Return the stamped ones, each with whether its job is
    to be cancelled. A missing claim is lost, or its row is locked: see `still_held`."""
    return _cancel_requests(sql.HEARTBEAT, claims)


def still_held(claims: Collection[UUID]) -> dict[UUID, bool]:
    """Return the claims that are still active, in the same form as `beat`, without waiting for row locks."""
    return _cancel_requests(sql.STILL_HELD, claims)


def _cancel_requests(statement: str, claims: Collection[UUID]) -> dict[UUID, bool]:
    if not claims:
        return {}
    return {row["claim_id"]: row["cancelled"] for row in rows(statement, {"claims": list(claims)})}
