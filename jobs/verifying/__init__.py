"""Integrity checks of stored copies, run by upkeep once every VERIFY_DAYS or on request.

Each copy is read in full. It must have the recorded size and SHA-256, and its archive contents must be
listable. A copy that has changed is marked as corrupt: it is no longer used for restores, and `jobs.copying`
recreates it from a valid copy.
"""

from jobs.verifying.duty import verify_due
from jobs.verifying.now import want
from jobs.verifying.reading import Verdict, verify

__all__ = ["Verdict", "verify", "verify_due", "want"]
