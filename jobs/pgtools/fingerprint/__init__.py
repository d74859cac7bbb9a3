"""Fingerprints: compact row counts and checksums of a database, used to verify a restored copy."""

from .comparing import Difference, compare
from .reading import of_copy, read, sequences
from .shape import CONTENT, LEVELS, ROWS, Fingerprint, Listing, from_json, listing_of

__all__ = [
    "CONTENT",
    "LEVELS",
    "ROWS",
    "Difference",
    "Fingerprint",
    "Listing",
    "compare",
    "from_json",
    "listing_of",
    "of_copy",
    "read",
    "sequences",
]
