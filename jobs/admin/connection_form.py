"""Write-only form fields for a database connection: a URL, its individual parts, or both."""

from __future__ import annotations

from typing import Any

from django import forms
from django.contrib.auth.models import User

from jobs.admin.widgets import NO_HELP, WriteOnlyLine, secret_line
from jobs.pgtools import url as urls
from jobs.pgtools.errors import InvalidConninfo
from jobs.pgtools.pasted import PARTS, from_parts, understood

EXAMPLE = "postgresql://user:password@host:5432/dbname"
# Maps form field names to connection parameter names.
FIELDS = {"host": "host", "port": "port", "dbname": "dbname", "login": "user", "password": "password"}
NAMES: list[Any] = list(FIELDS)


def _part(label: str, help_text: str = "", **attributes: str) -> forms.CharField:
    line = forms.TextInput(NO_HELP | {"class": "vTextField"} | attributes)
    return forms.CharField(label=label, required=False, help_text=help_text, widget=line)


class ConnectionFields(forms.Form):
    url = forms.CharField(label="URL", required=False, widget=WriteOnlyLine({"placeholder": EXAMPLE}))
    host = _part("Host", "A name or an address. A whole URL that is pasted here is understood too.")
    port = _part("Port", inputmode="numeric", placeholder="5432")
    dbname = _part("Database", "As PostgreSQL knows it. Empty: called like the user.")
    login = _part("User", "The role that pgbr logs in as.")
    password = forms.CharField(
        label="Password",
        required=False,
        strip=False,
        widget=secret_line(),
        help_text="As it is, with nothing percent-encoded. Kept encrypted, shown to nobody again.",
    )

    def typed_url(self, stored: str, owner: User) -> str:
        """Return the submitted connection as one URL, or "" if nothing was entered.

        Individual fields override the corresponding parts of the submitted URL or, if there is none, of
        `stored`. Raise `InvalidConninfo` if the fields cannot be merged into that URL.
        """
        pasted = understood(str(self.cleaned_data.get("url") or ""))
        parts = {of: value for name, of in FIELDS.items() if (value := self.cleaned_data.get(name))}
        if "://" in parts.get("host", ""):
            pasted = pasted or understood(parts.pop("host"))
        if not parts:
            return pasted
        base = pasted or stored
        if not base:
            self._require(parts)
            return "" if self.errors else from_parts(parts)
        return _with_parts(base, parts, owner)

    def has_typed(self) -> bool:
        return any(self.cleaned_data.get(name) for name in ("url", *NAMES))

    def _require(self, parts: dict[str, str]) -> None:
        for name in ("host", "login"):
            if FIELDS[name] not in parts:
                self.add_error(name, "This is needed where no URL is given.")


def _with_parts(base: str, parts: dict[str, str], owner: User) -> str:
    values = urls.split(base, trusted=owner.is_superuser) | parts
    if "host" in parts:
        values.pop("hostaddr", None)
        if "port" not in parts:
            values.pop("port", None)
    elif "hostaddr" in values and not values.get("host"):
        raise InvalidConninfo("The stored URL names its server by hostaddr: enter the whole URL again.")
    options: dict[str, Any] = {name: value for name, value in values.items() if name not in PARTS}
    return from_parts(values, options)
