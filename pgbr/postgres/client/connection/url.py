"""Parsing and validation of connection URLs, using libpq's own parser.

Some options would give the URL's owner access to the worker: those that read its files, authenticate with its
operating system identity or use a transport other than TCP. They are allowed only for a trusted owner (a
superuser).

No message quotes the URL, because a badly escaped password can end up in any part of it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from urllib.parse import quote, urlencode

import psycopg
from psycopg.conninfo import conninfo_to_dict

from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util.text import UNSTORABLE

SCHEMES = ("postgresql://", "postgres://")
SSLMODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
TARGET_KEYWORDS = frozenset({"host", "hostaddr", "port", "user", "password", "dbname"})
SAFE_OPTIONS = frozenset(
    {
        "sslmode", "sslnegotiation", "sslsni", "ssl_min_protocol_version", "ssl_max_protocol_version",
        "channel_binding", "connect_timeout", "keepalives", "keepalives_idle", "keepalives_interval",
        "keepalives_count", "tcp_user_timeout", "target_session_attrs", "load_balance_hosts", "options",
    }
)  # fmt: skip
TRUSTED_ONLY = frozenset(
    {
        "passfile", "sslcert", "sslkey", "sslrootcert", "sslcrl", "sslcrldir", "requirepeer", "krbsrvname",
        "gsslib", "gssdelegation", "require_auth",
    }
)  # fmt: skip
# Many URLs set these. They are dropped because pgbr sets its own values.
IGNORED_OPTIONS = frozenset({"application_name", "fallback_application_name"})
FORBIDDEN_OPTIONS = {
    "service": "put the host, user and database in the URL instead",
    "servicefile": "put the host, user and database in the URL instead",
    "client_encoding": "set the backup's encoding option instead",
    "replication": "a dump needs an ordinary session",
    "sslpassword": "provide the client key without a passphrase",
    "sslkeylogfile": "it writes the session's keys to a file",
    "pgbouncer": "connect to the server itself, not through a pooler",
    "sslidentity": "provide the client certificate and key separately",
}
INTEGER_OPTIONS = frozenset(
    {
        "connect_timeout", "keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count",
        "tcp_user_timeout", "sslsni",
    }
)  # fmt: skip
MAX_CONNECT_SECONDS = 600
MAX_HOSTS = 16  # each host can use up the whole connect timeout
MAX_URL_CHARS = 10_000  # every option and 16 hosts need a tenth of this
OPTIONS_HINT = f"Supported options: {', '.join(sorted(SAFE_OPTIONS))}."
ENCODE_HINT = "Characters such as @ : / ? # % in a password must be percent-encoded (%40 for @, %2F for /)."


def parse_url(url: str, *, trusted: bool) -> dict[str, str]:
    """Return the validated libpq keywords of a connection URL, or raise `InvalidConninfo`.

    The scheme is postgresql:// or postgres://. `user` and `host` (or `hostaddr`) are always present, `dbname`
    defaults to the user as in libpq, and `port` may be absent.
    """
    url = url.strip()
    if len(url) > MAX_URL_CHARS:
        raise InvalidConninfo(f"The URL has {len(url):,} characters. The limit is {MAX_URL_CHARS:,}.")
    if not url.startswith(SCHEMES):
        raise InvalidConninfo("The URL must begin with postgresql:// (or postgres://).")
    if UNSTORABLE.search(url):  # JSON input can contain lone surrogates
        raise InvalidConninfo(f"The URL contains an invalid character. {ENCODE_HINT}")
    values = {
        key: value for key, value in read_keywords(url).items() if key not in IGNORED_OPTIONS and value != ""
    }
    _check_names(values, trusted)
    _check_target(values, trusted)
    _check_values(values)
    return values


def read_keywords(url: str) -> dict[str, str]:
    """Return a URL's libpq keywords without validating them, or raise `InvalidConninfo`."""
    query = url.partition("?")[2]
    for name, advice in FORBIDDEN_OPTIONS.items():
        if re.search(rf"(^|&){name}=", query):
            raise InvalidConninfo(f"The URL's option {name} cannot be used: {advice}.")
    try:
        return {key: str(value) for key, value in conninfo_to_dict(url).items() if value is not None}
    except psycopg.ProgrammingError as error:
        raise InvalidConninfo(_explain_parse_error(str(error))) from None
    except UnicodeDecodeError:
        raise InvalidConninfo(f"The URL's percent-encoded bytes are not valid UTF-8. {ENCODE_HINT}") from None


def add_options(url: str, options: Mapping[str, str]) -> str:
    """Return a valid URL with more libpq options."""
    if not options:
        return url
    url = url.strip()
    address = re.sub(r"^\w+://[^@/]*@", "", url)  # libpq allows a question mark in the password.
    if "?" not in address:
        url += "?"
    elif not address.endswith(("?", "&")):
        url += "&"
    return url + urlencode(options, quote_via=quote)


def _explain_parse_error(text: str) -> str:
    if "query parameter" in text:
        return (
            f"The URL has an option after ? that PostgreSQL does not recognize. {OPTIONS_HINT} {ENCODE_HINT}"
        )
    if "unexpected spaces" in text:
        return "The URL contains a space. Remove it, or write it as %20."
    if "percent-encoded" in text or "forbidden value %00" in text:
        return "The URL has a % that is not followed by two hexadecimal digits, or %00. Write % as %25."
    if "IPv6" in text or '"]"' in text:
        return "The URL's IPv6 address must be in brackets, as in [2001:db8::1]."
    return f"The URL cannot be read as postgresql://user:password@host:port/database. {ENCODE_HINT}"


def _check_names(values: dict[str, str], trusted: bool) -> None:
    if not trusted and values.get("gssencmode") == "prefer":
        del values["gssencmode"]  # libpq's default; it could use the worker's Kerberos ticket
    for name in sorted(values.keys() - TARGET_KEYWORDS - SAFE_OPTIONS):
        if name == "sslrootcert" and values[name] == "system":
            continue
        if name == "gssencmode" and values[name] in ("disable", "prefer"):
            continue
        if name not in TRUSTED_ONLY and name != "gssencmode":
            raise InvalidConninfo(f"The URL has an option that pgbr does not support. {OPTIONS_HINT}")
        if not trusted:
            raise InvalidConninfo(
                f"Only pgbr superusers can use the URL option {name}, because it uses the worker's files or "
                "identity. Provide TLS certificates and keys separately from the URL."
            )


def _check_target(values: dict[str, str], trusted: bool) -> None:
    if "user" not in values:
        raise InvalidConninfo(
            "The URL has no user. The format is postgresql://USER:password@host:port/database."
        )
    values.setdefault("dbname", values["user"])
    hosts = values.get("host", values.get("hostaddr", "")).split(",")
    if not all(hosts):
        raise InvalidConninfo(
            "The URL has no host. The format is postgresql://user:password@HOST:port/database."
        )
    if len(hosts) > MAX_HOSTS:
        raise InvalidConninfo(f"The URL has more than {MAX_HOSTS} hosts.")
    for host in [*hosts, *filter(None, values.get("hostaddr", "").split(","))]:
        _check_host(host, trusted)
    ports = values.get("port", "").split(",")
    if len(ports) not in (1, len(hosts)):
        raise InvalidConninfo("The URL must specify one port for all hosts, or one for each.")
    for port in ports:
        if port and not (re.fullmatch(r"[0-9]{1,9}", port) and 1 <= int(port) <= 65535):
            raise InvalidConninfo(f"The URL's port is not a number from 1 to 65535. {ENCODE_HINT}")


def _check_host(host: str, trusted: bool) -> None:
    if host.startswith(("/", "@")):
        if not trusted:
            raise InvalidConninfo(
                "Only pgbr superusers can use a Unix socket, because it connects with the worker's identity. "
                "Use a host name or address."
            )
    elif not re.fullmatch(r"[\w.:%-]+", host):
        raise InvalidConninfo(
            f"The URL's host contains characters that are invalid in a host name. {ENCODE_HINT}"
        )


def _check_values(values: Mapping[str, str]) -> None:
    for name, value in values.items():
        if any(character in value for character in "\0\r\n"):
            raise InvalidConninfo(f"The URL's {name} contains a line break, which is not supported.")
    for name in sorted(INTEGER_OPTIONS & values.keys()):
        if not re.fullmatch(r"\d{1,9}", values[name], re.ASCII):
            raise InvalidConninfo(f"The URL's option {name} must be a whole number.")
    if not 1 <= int(values.get("connect_timeout", "1")) <= MAX_CONNECT_SECONDS:
        raise InvalidConninfo(f"The URL's connect_timeout must be from 1 to {MAX_CONNECT_SECONDS} seconds.")
    if values.get("sslmode", "prefer") not in SSLMODES:
        raise InvalidConninfo("The URL's sslmode must be one of: " + ", ".join(SSLMODES) + ".")
