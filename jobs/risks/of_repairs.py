"""The risks of repairs."""

from jobs.risks.risk import Risk

ROWS: tuple[Risk, ...] = ()
