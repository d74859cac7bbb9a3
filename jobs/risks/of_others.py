"""The other risks."""

from jobs.risks.risk import Risk

ROWS: tuple[Risk, ...] = ()
