"""Export of one account's objects as a configuration file."""

from __future__ import annotations

import hashlib
import re
import shlex
import unicodedata
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from django.contrib.auth.models import User

from dashboard.config.document import format_key
from dashboard.config.entries import PUBLIC_URLS
from dashboard.config.references import ORDER, own_rows
from dashboard.config.toml_text import format_table, without_defaults
from dashboard.resources.pitr import PITR
from jobs.access.roles import team_of
from jobs.catalog.storages import usable_storages
from jobs.risks.table import UNENCRYPTED
from pgbr.invocation import command
from pgbr.util.ssh.keys import is_generated

HEADER = "# pgbr configuration. Apply it with: pgbr config apply FILE"
GENERATED_KEYS = (
    "The file omits the SSH keys that pgbr generated for {}. This instance keeps them. Another instance "
    "generates new ones, which you must add to the SSH servers."
)
Secret = tuple[str, str, str]  # The section, the object's name and the setting.


@dataclass(frozen=True)
class Export:
    """A file's text, the key of the secret that each of its variables holds, and what the file lacks."""

    text: str
    variables: dict[str, str]
    warnings: list[str]


def export_account(user: User) -> Export:
    """Return the user's own objects as a file. Equal settings give an equal file on any instance."""
    tables: dict[tuple[str, str], dict[str, Any]] = {}
    secrets: list[Secret] = []
    generated: list[str] = []
    for resource in ORDER:
        for row in sorted(own_rows(resource.plural, user), key=lambda row: row.name):
            stored = resource.read(row)
            values = without_defaults(resource.settings, stored)
            # Omitting one of these would not give it this value in every instance.
            for key in sorted(resource.kept_if_omitted - values.keys()):
                if stored[key]:
                    values[key] = stored[key]
            if resource.avoids_encryption(row):
                values["accept"] = [*values.get("accept", ()), UNENCRYPTED]
            del values["name"]
            tables[resource.plural, row.name] = values
            if "ssh_key" in values and is_generated(values["ssh_key"]):  # Nobody could set its variable.
                del values["ssh_key"]
                generated.append(format_key((resource.plural, row.name)))
            if "url" in resource.secrets:
                values.setdefault("url", "")
            hidden = [key for key in values if key in resource.secrets and values[key] not in PUBLIC_URLS]
            secrets += [(resource.plural, row.name, key) for key in hidden]
    variables = name_variables(secrets)
    for variable, (section, name, key) in variables.items():
        tables[section, name][key] = {"env": variable}
    team = team_of(user)
    header = f"{HEADER} --team {shlex.quote(team.name)}\n" if team else f"{HEADER}\n"
    text = "\n".join([header, *(format_table(*key, values) for key, values in tables.items())])
    warnings = list(_omissions(user))
    if generated:
        warnings.append(GENERATED_KEYS.format(", ".join(generated)))
    return Export(text, {name: format_key(key) for name, key in variables.items()}, warnings)


def name_variables(secrets: Sequence[Secret]) -> dict[str, Secret]:
    """Give each secret an environment variable, such as PGBR_DATABASE_SHOP_URL.

    Names that would collide all get a hash. With a counter, adding an object could make a variable that is
    already set refer to another object's secret.
    """
    plain = [_variable_name(*secret) for secret in secrets]
    counts = Counter(plain)
    return {
        name if counts[name] == 1 else f"{name}_{_short_hash(secret)}": secret
        for name, secret in zip(plain, secrets, strict=True)
    }


def _variable_name(section: str, name: str, key: str) -> str:
    letters = unicodedata.normalize("NFKD", name).encode("ascii", "ignore").decode()
    words = re.findall(r"[A-Za-z0-9]+", letters) or [_short_hash((section, name, key))]
    return "_".join(["pgbr", section.removesuffix("s"), *words, key]).upper()


def _short_hash(secret: Secret) -> str:
    return hashlib.sha256("\0".join(secret).encode()).hexdigest()[:10].upper()


def _omissions(user: User) -> Iterator[str]:
    for server in PITR.visible(user).filter(user=user).exclude(database__user=user):
        yield f"The file omits point-in-time recovery for {server.name}, which uses another user's database."
    for team in own_rows("teams", user).filter(account__database__isnull=False).distinct():
        export = command(f"config export --team {shlex.quote(team.name)}")
        yield f"The file omits what the team {team.name} owns. Export that with `{export}`."
    for storage in usable_storages(user).order_by("name"):
        if storage.user_id is None and not user.is_superuser:
            continue
        if storage.user_id is None and storage.seal_to:
            yield (
                f"The file omits the instance-wide storage {storage.name!r} and its encryption. On another "
                f"instance, enable that with `{command('storage encrypt')}`."
            )
        if storage.sealed_keys:
            yield (
                f"The file cannot hold the private keys that pgbr stores for the storage {storage.name!r}. "
                "Another instance needs them to restore or drill its backups."
            )
