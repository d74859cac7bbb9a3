"""Give channels and databases the safe value where the former default hid an alarm or skipped TLS."""

from typing import Any

from django.db import migrations

from jobs.access.secrets import decrypt
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.url import parse_url
from pgbr.postgres.client.errors import InvalidConninfo

FORMER_EVENTS = {"failed", "shrunk", "overdue", "recovered", "no_worker", "storage", "destructive"}


def subscribe_to_mass_changes(apps: Any, _editor: Any) -> None:
    for channel in apps.get_model("jobs", "NotificationTarget").objects.filter(user__is_superuser=True):
        if set(channel.kinds) == FORMER_EVENTS:
            channel.kinds.append("mass_change")
            channel.save(update_fields=["kinds"])


def verify_certificates(apps: Any, _editor: Any) -> None:
    """Use verify-ca for a database with a CA and no mode, because its host name has never been checked."""
    for database in apps.get_model("jobs", "Database").objects.filter(sslmode=""):
        try:
            options = parse_url(decrypt(database.sealed_url, "").removeprefix("ssh+"), trusted=True)
        except (CannotDecrypt, InvalidConninfo):
            continue  # If it ever connects, its CA implies verify-full.
        has_ca = database.ca_certificate or options.get("sslrootcert")
        if has_ca and "sslmode" not in options:
            database.sslmode = "verify-ca"
            database.save(update_fields=["sslmode"])


class Migration(migrations.Migration):
    dependencies = [("jobs", "0058_routinerule_inserts")]

    operations = [
        migrations.RunPython(subscribe_to_mass_changes, migrations.RunPython.noop),
        migrations.RunPython(verify_certificates, migrations.RunPython.noop),
    ]
