"""Generates cron expressions for property tests."""

from __future__ import annotations

from hypothesis import strategies as st


def field(low: int, high: int) -> st.SearchStrategy[str]:
    number = st.integers(low, high)
    spans = st.tuples(number, number).map(sorted).map(lambda ends: f"{ends[0]}-{ends[1]}")
    steps = st.integers(1, high)
    part = number.map(str) | spans | st.builds(lambda span, step: f"{span}/{step}", spans, steps)
    return (
        st.just("*")
        | steps.map(lambda step: f"*/{step}")
        | st.lists(part, min_size=1, max_size=3).map(",".join)
    )


EXPRESSIONS = st.tuples(
    field(0, 59),
    field(0, 23) | st.sampled_from(["0", "1", "2", "23", "0,1", "1-3"]),
    st.just("*") | field(1, 31),
    st.just("*"),
    st.just("*") | st.just("*") | field(0, 6),
).map(" ".join)
