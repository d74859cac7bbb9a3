"""Heartbeats, which show that claimed jobs are still running."""

from __future__ import annotations

from collections.abc import Collection
from uuid import UUID

from jobs.queue import sql
from jobs.queue.rows import rows


def beat(claims: Collection[UUID]) -> dict[UUID, bool]:
    """Update the heartbeat of all `claims` in one statement.

    Return {claim id: whether cancellation was requested} for the updated claims. A missing claim is either
    lost or has a locked row; `still_held` distinguishes the two.
    """
    return _cancel_requests(sql.HEARTBEAT, claims)


def still_held(claims: Collection[UUID]) -> dict[UUID, bool]:
    """Return the claims that are still active, in the same form as `beat`, without waiting for row locks."""
    return _cancel_requests(sql.STILL_HELD, claims)


def _cancel_requests(statement: str, claims: Collection[UUID]) -> dict[UUID, bool]:
    if not claims:
        return {}
    return {row["claim_id"]: row["cancelled"] for row in rows(statement, {"claims": list(claims)})}
