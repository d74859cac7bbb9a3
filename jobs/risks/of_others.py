"""The other risks."""

from jobs.risks.risk import Effect, Risk

ROWS: tuple[Risk, ...] = (
    Risk(
        "source-written",
        Effect.UNFINISHED,
        "A migration's source was written to during the copy, so the target lacks those changes.",
        "Stop everything that writes to the source, and migrate again.",
    ),
)
