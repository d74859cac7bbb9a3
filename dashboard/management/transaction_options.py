"""Passing the IDs of transactions to `repair`, without importing its code."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

IDS_PER_ARGUMENT = 1000  # Linux limits one argument to 128 KiB.


def transaction_options(ids: Sequence[str]) -> Iterator[str]:
    """Yield the options with which `repair` reverts these transactions."""
    for start in range(0, len(ids), IDS_PER_ARGUMENT):
        yield f"--transaction={','.join(ids[start : start + IDS_PER_ARGUMENT])}"
