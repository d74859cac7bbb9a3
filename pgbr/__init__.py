"""pgbr backs up, restores and migrates PostgreSQL databases.

This package has the settings, the entry points, and the libraries that know nothing of Django.
"""

from pgbr import compat

__version__ = "1.5.0"

compat.install()
