"""Connection settings of registered databases, and the saved facts about their servers."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from django.contrib.auth.models import User
from django.db.models.functions import Now

from jobs.databases import metadata_database
from jobs.models import Database
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pgtools.errors import InvalidConninfo
from jobs.secrets import decrypt

FAILURE_KEY = "failure"  # The key of the last connection error in `Database.facts`.


def conninfo_for(database: Database) -> Conninfo:
    """Return the connection settings of a registered database.

    Raise `jobs.crypto.fernet.CannotDecrypt` if its secrets are unreadable. Raise
    `jobs.pgtools.errors.InvalidConninfo` if it has no URL, or if validation has become stricter since it was
    saved.
    """
    what = f"the database {database.name!r}"
    if not database.sealed_url:
        raise InvalidConninfo(
            f"The database {database.name!r} has no URL because it was imported from a storage. "
            "Enter the URL on the database's page, or run `add_database`."
        )
    return parse_connection(
        decrypt(database.sealed_url, f"The URL of {what}"),
        owner=database.user,
        sslmode=database.sslmode,
        ca_certificate=database.ca_certificate,
        client_certificate=database.client_certificate,
        client_key=decrypt(database.sealed_client_key, f"The client key of {what}"),
    )


def parse_connection(
    url: str,
    *,
    owner: User,
    sslmode: str = "",
    ca_certificate: str = "",
    client_certificate: str = "",
    client_key: str = "",
) -> Conninfo:
    """Validate a URL and TLS material, and return the connection settings.

    Only a superuser's connection may use the worker's files and sockets. Raise `InvalidConninfo`, whose
    message never contains the password.
    """
    if url.strip() == metadata_database.PLACEHOLDER_URL:
        return metadata_database.own_conninfo(trusted=owner.is_superuser)
    return Conninfo.parse(
        url,
        sslmode=sslmode,
        ca_pem=ca_certificate,
        cert_pem=client_certificate,
        key_pem=client_key,
        trusted=owner.is_superuser,
    )


def save_server_facts(database: Database, facts: Mapping[str, Any]) -> None:
    """Save newly inspected facts about a database's server, and clear its last connection error.

    `facts` (`ServerFacts` as JSON) are merged into the saved ones, which the web pages display.
    """
    known = {name: value for name, value in _saved_facts(database).items() if name != FAILURE_KEY}
    Database.objects.filter(id=database.id).update(facts=known | dict(facts), checked_at=Now())


def save_connection_error(database: Database, reason: str) -> None:
    """Save the reason why the server could not be inspected. The next success clears it."""
    text = reason[:2000].replace("\0", "\N{REPLACEMENT CHARACTER}").encode(errors="replace").decode()
    failure = {"reason": text, "at": datetime.now(UTC).isoformat()}
    Database.objects.filter(id=database.id).update(facts=_saved_facts(database) | {FAILURE_KEY: failure})


def _saved_facts(database: Database) -> dict[str, Any]:
    found = Database.objects.filter(id=database.id).values_list("facts", flat=True).first()
    return found if isinstance(found, dict) else {}
