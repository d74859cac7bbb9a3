"""The risks of restores and recoveries."""

from jobs.risks.risk import Risk

ROWS: tuple[Risk, ...] = ()
