"""pgbr backs up, restores and migrates PostgreSQL databases.

This package has the settings, the entry points, and the libraries that know nothing of Django.
"""

__version__ = "2.0.0"
