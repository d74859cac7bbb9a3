"""Import of backups that exist in a storage but not in the metadata database.

Use it when the metadata database was lost, or for a bucket that another instance wrote to. Everything known
about a backup comes from its manifest. Manifests contain no connections, schedules or secrets, so databases
are created without a URL.
"""

from jobs.adopting.adopt import Adopted, adopt

__all__ = ["Adopted", "adopt"]
