"""The sweep, a scan that compares the contents of a storage with the metadata database.

It reports orphans (objects without a row) and missing copies (rows without an object). An orphan is deleted
only if this installation wrote it and knows that it is not needed. A missing copy is marked as failed.
"""

from jobs.sweeping.duty import silence, sweep, sweep_due, swept_on, want_sweep
from jobs.sweeping.report import Swept, shown

__all__ = ["Swept", "shown", "silence", "sweep", "sweep_due", "swept_on", "want_sweep"]
