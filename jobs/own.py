"""Connection settings for backing up the metadata database itself.

Its registration stores no address or password. They come from the current settings, so a new port or password
requires no change to the registration.
"""

from __future__ import annotations

from urllib.parse import quote, urlencode
from uuid import UUID

from django.conf import settings
from django.db import connection

from jobs.pgtools.conninfo import SERVICE_ONLY, Conninfo
from jobs.pgtools.errors import InvalidConninfo
from jobs.pgtools.url import HARMLESS, TARGET, TRUSTED_ONLY

URL = "pgbr://own"  # A placeholder for the database's URL.
ID = UUID("70676272-0000-4000-8000-000000000000")  # The id of its only registration.


def conninfo(*, trusted: bool) -> Conninfo:
    """Return the connection settings of the metadata database, bypassing any pooler.

    Raise `InvalidConninfo` unless `trusted`, which means that the registration's owner is a superuser.
    """
    if not trusted:
        raise InvalidConninfo(
            "pgbr's own database holds the connections and jobs of every account: only a superuser's "
            "registration leads there."
        )
    return Conninfo.parse(settings.DATABASE_DIRECT_URL or _url(), trusted=True)


def _url() -> str:
    """Return a URL with Django's connection parameters, minus a timeout too short for a dump."""
    usable = (TARGET | HARMLESS | TRUSTED_ONLY) - {"connect_timeout", *SERVICE_ONLY}
    given = {name: value for name, value in connection.get_connection_params().items() if name in usable}
    return f"postgresql://?{urlencode(given, quote_via=quote)}"
