"""Conversion of pasted connection strings and separate form fields into a connection URL.

Validation is left to `jobs.pgtools.connection.url.parse_url`. No message quotes the input, which contains a
password.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from urllib.parse import quote, urlencode

import psycopg
from psycopg.conninfo import conninfo_to_dict

from jobs.pgtools.connection.url import SCHEMES

# The prefixes `export `, `DATABASE_URL=` and `psql `, in this order and each optional.
SHELL_PREFIX = re.compile(
    r"\s*(?:export\s+)?(?:[A-Za-z_][A-Za-z0-9_]*\s*[=:]\s*(?=[\"']?\w+[+:]))?(?:psql\s+)?"
)
DRIVER = re.compile(r"^(?:jdbc:)?(postgres(?:ql)?)(?:\+\w+)?://")
KEYWORDS = re.compile(r"^\w+\s*=")
PARTS = ("host", "port", "dbname", "user", "password")


def normalize_url(text: str) -> str:
    """Convert a connection string in another program's format to a libpq URL.

    This accepts `DATABASE_URL="postgres://..."`, `jdbc:postgresql://...`, `postgresql+psycopg://...` and
    `host=... dbname=...`. Anything else is passed through.
    """
    whole = _strip_quotes(text.strip())
    inner = _strip_quotes(SHELL_PREFIX.sub("", whole, count=1).strip())
    for bare in (whole, inner):
        if KEYWORDS.match(bare) and (url := _from_keywords(bare)):
            return url
    return DRIVER.sub(r"\1://", inner)


def build_url(parts: Mapping[str, str], options: Mapping[str, str] | None = None) -> str:
    """Build a connection URL from an unencoded host, port, dbname, user and password.

    Empty parts are omitted. `options` become the query string.
    """
    given = {name: parts.get(name, "") for name in PARTS}
    login = quote(given["user"], safe="")
    if given["password"]:
        login += ":" + quote(given["password"], safe="")
    query = f"?{urlencode(options, safe=',/', quote_via=quote)}" if options else ""
    database = quote(given["dbname"], safe="")
    return f"{SCHEMES[0]}{login}@{_format_hosts(given['host'], given['port'])}/{database}{query}"


def _format_hosts(host: str, port: str) -> str:
    hosts, ports = host.split(","), port.split(",")
    ports = ports * len(hosts) if len(ports) == 1 else ports + [""] * (len(hosts) - len(ports))
    return ",".join(
        _format_host(each.strip()) + (f":{quote(at.strip(), safe='')}" if at.strip() else "")
        for each, at in zip(hosts, ports, strict=False)
    )


def _format_host(host: str) -> str:
    if ":" in host and not host.startswith(("[", "/")):
        return f"[{quote(host, safe=':')}]"
    return quote(host, safe="[]:" if host.startswith("[") else "")


def _from_keywords(text: str) -> str:
    """Convert a libpq keyword/value string to a URL, or return "" if it is invalid or has no host."""
    try:
        values = {name: str(value) for name, value in conninfo_to_dict(text).items() if value is not None}
    except psycopg.ProgrammingError:
        return ""
    if not values.get("host"):
        return ""
    options = {name: value for name, value in values.items() if name not in PARTS}
    return build_url(values, options)


def _strip_quotes(text: str) -> str:
    for mark in ('"', "'"):
        if len(text) > 1 and text.startswith(mark) and text.endswith(mark):
            return text[1:-1].strip()
    return text
