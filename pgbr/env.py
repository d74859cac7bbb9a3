"""Parsing of the environment variables that configure pgbr.

Configuration is read only here and in the settings module. Every value is parsed at startup. An invalid one
raises `ImproperlyConfigured` with the variable's name, its value and the expected format, and never falls
back silently to a default.
"""

from __future__ import annotations

import ipaddress
import os
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, tzinfo
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit
from zoneinfo import ZoneInfo

import environ
from django.core.exceptions import ImproperlyConfigured

from pgbr import env_file, paths, s3_options, text_files
from pgbr.state import default_home

MAX_SECRET_BYTES = 2**20
DATABASE_URL_FORMAT = (
    "postgresql://user:password@host:port/database (percent-encode @ : / ? # % in values, such as @ as %40)"
)
EMAIL_URL_FORMAT = (
    "smtp+tls://user:password@host:587, smtp://… or smtp+ssl://… (percent-encode @ : / ? # % in values)"
)
# Maps a URL scheme to (default port, use STARTTLS, use implicit TLS).
SMTP_SCHEMES = {
    "smtp": (25, False, False),
    "smtp+tls": (587, True, False),
    "smtp+ssl": (465, False, True),
    "smtp+insecure": (25, False, False),
}
# The names of syslog and other logging libraries, and Python's numbers.
LOG_LEVEL_ALIASES = {
    "trace": "debug", "verbose": "debug", "notice": "info", "information": "info", "warn": "warning",
    "err": "error", "crit": "critical", "fatal": "critical",
    "10": "debug", "20": "info", "30": "warning", "40": "error", "50": "critical",
}  # fmt: skip


def text(name: str, default: str = "") -> str:
    """Return an environment variable's stripped value, or `default` if it is unset or empty.

    This avoids django-environ, which treats a value that starts with $ as a reference to another variable.
    """
    return os.environ.get(name, "").strip() or default


def secret(name: str) -> str:
    """Return a secret from the environment variable NAME, or from the file that NAME_FILE points to.

    Setting both is an error.
    """
    path = text(f"{name}_FILE")
    if not path:
        return text(name)
    if text(name):
        raise ImproperlyConfigured(f"Both {name} and {name}_FILE are set. Set only one of them.")
    try:
        content = text_files.read_text(Path(path), MAX_SECRET_BYTES).strip()
    except ValueError as error:
        raise ImproperlyConfigured(f"{name}_FILE={path} {error}") from error
    if not content:
        raise ImproperlyConfigured(f"{name}_FILE={path} is an empty file. Write the secret to it.")
    return content


def comma_list(name: str) -> list[str]:
    """Parse an environment variable as a comma-separated list of stripped, non-empty items."""
    return [word for word in (part.strip() for part in text(name).split(",")) if word]


def networks(name: str) -> list[str]:
    """Parse an environment variable as a comma-separated list of IP addresses or networks.

    Items look like 10.0.0.7 or 10.0.0.0/8.
    """
    for word in comma_list(name):
        try:
            ipaddress.ip_network(word, strict=False)
        except ValueError:
            raise ImproperlyConfigured(
                f"{name}={text(name)!r}: {word!r} is not an address or a network such as 10.0.0.0/8."
            ) from None
    return comma_list(name)


def url(name: str, default: str = "") -> str:
    """Return an environment variable as a validated http or https URL without a trailing slash."""
    given = text(name, default)
    try:
        parts = urlsplit(given)
        valid = parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0
    except ValueError:
        valid = False
    if given and not valid:
        raise ImproperlyConfigured(f"{name}={given!r} is not a URL such as https://pgbr.example.com.")
    return given.rstrip("/")


def integer(name: str, default: int, *, minimum: int, maximum: int = 2**53) -> int:
    return _parse_number(name, default, int, minimum, maximum, "a whole number")


def seconds(name: str, default: float, *, minimum: float = 0.0, maximum: float = 10.0**7) -> float:
    return _parse_number(name, default, float, minimum, maximum, "a number of seconds")


def boolean(name: str, default: bool = False) -> bool:
    given = text(name).lower()
    if not given:
        return default
    if given in {"1", "true", "yes", "on"}:
        return True
    if given in {"0", "false", "no", "off"}:
        return False
    raise ImproperlyConfigured(f"{name}={given!r} must be true or false.")


def choice(name: str, default: str, choices: Sequence[str], aliases: Mapping[str, str] | None = None) -> str:
    """Return one of `choices`, given in any case. `aliases` maps other accepted spellings to choices."""
    given = text(name, default).lower()
    given = (aliases or {}).get(given, given)
    if given not in choices:
        raise ImproperlyConfigured(f"{name}={given!r} must be one of {', '.join(choices)}.")
    return given


def log_level() -> str:
    return choice("LOG_LEVEL", "info", ["debug", "info", "warning", "error", "critical"], LOG_LEVEL_ALIASES)


def log_format() -> str:
    return choice("LOG_FORMAT", "text", ["text", "json"], {"plain": "text", "console": "text"})


def _parse_number[Value: (int, float)](
    name: str, default: Value, parse: Callable[[str], Value], minimum: float, maximum: float, expected: str
) -> Value:
    given = text(name)
    if not given:
        return default
    try:
        value = parse(given)
    except ValueError:
        raise ImproperlyConfigured(f"{name}={given!r} is not {expected}.") from None
    if not minimum <= value <= maximum:
        raise ImproperlyConfigured(f"{name}={given!r} must be between {minimum:.16g} and {maximum:.16g}.")
    return value


def shell_time_zone() -> tzinfo:
    """Return the time zone in which `date` shows the time: that of TZ, or else that of the host."""
    name = os.environ.get("TZ", "/etc/localtime").removeprefix(":")
    try:
        if not name.startswith("/"):
            return ZoneInfo(name)
        with Path(name).open("rb") as file:
            return ZoneInfo.from_file(file)
    except LookupError, ValueError, OSError:  # The C library also understands rules such as "EST5".
        return datetime.now().astimezone().tzinfo or UTC


def home() -> Path:
    """Return the state directory (PGBR_HOME) as an absolute path. It may not exist yet."""
    given = text("PGBR_HOME")
    if given:
        return Path(given).expanduser().absolute()
    if paths.INSTALLED:
        return default_home(paths.user_data(), "pgbr")
    return default_home(paths.ROOT)


def encryption_keys() -> list[str]:
    """Return the keys in ENCRYPTION_KEY. A system check validates them."""
    return [key.strip() for key in secret("ENCRYPTION_KEY").split(",") if key.strip()]


def database_url() -> str | None:
    """Return DATABASE_URL, or None if the embedded PostgreSQL should be used."""
    return secret("DATABASE_URL") or None


def database(url: str) -> dict[str, Any]:
    """Convert a URL to Django database settings. Errors omit the URL, which contains a password."""
    try:
        with warnings.catch_warnings(action="ignore"):
            found: dict[str, Any] = environ.Env.db_url_config(url)
    except ValueError:
        found = {}
    if found.get("ENGINE") != "django.db.backends.postgresql" or not found["NAME"]:
        raise ImproperlyConfigured(f"DATABASE_URL is not of the form {DATABASE_URL_FORMAT}")
    return found | {key: unquote(found[key]) for key in ("HOST", "NAME")}


def direct_database_url() -> str:
    """Return DATABASE_DIRECT_URL, or "" if DATABASE_URL is used for all connections."""
    given = secret("DATABASE_DIRECT_URL")
    if given and not given.startswith(("postgresql://", "postgres://")):
        raise ImproperlyConfigured(f"DATABASE_DIRECT_URL is not of the form {DATABASE_URL_FORMAT}")
    return given


@dataclass(frozen=True)
class SmtpServer:
    """The mail server in EMAIL_URL. An empty host disables email."""

    host: str = ""
    port: int = 25
    user: str = ""
    password: str = field(default="", repr=False)
    use_starttls: bool = False
    use_ssl: bool = False
    is_insecure: bool = False

    @property
    def has_password(self) -> bool:
        return bool(self.user and self.password)


def smtp_server() -> SmtpServer:
    """Parse EMAIL_URL. Errors omit the URL, which may contain a password."""
    given = secret("EMAIL_URL")
    try:
        parts = urlsplit(given or "smtp:")
        valid = parts.scheme in SMTP_SCHEMES and parts.port != 0 and (parts.hostname or not given)
    except ValueError:
        valid = False
    if not valid:
        raise ImproperlyConfigured(f"EMAIL_URL is not of the form {EMAIL_URL_FORMAT}")
    port, tls, ssl = SMTP_SCHEMES[parts.scheme]
    return SmtpServer(
        host=parts.hostname or "",
        port=parts.port or port,
        user=unquote(parts.username or ""),
        password=unquote(parts.password or ""),
        use_starttls=tls,
        use_ssl=ssl,
        is_insecure=parts.scheme == "smtp+insecure",
    )


def webhook_proxy() -> str:
    """Return WEBHOOK_PROXY, or "" if it is not set. Errors omit the URL, which may contain a password."""
    given = secret("WEBHOOK_PROXY")
    try:
        parts = urlsplit(given)
        valid = parts.scheme == "http" and parts.hostname and parts.port != 0
    except ValueError:
        valid = False
    if given and not valid:
        raise ImproperlyConfigured(
            "WEBHOOK_PROXY is not of the form http://host:3128 or http://user:password@host:3128 "
            "(percent-encode @ : / ? # % in values)"
        )
    return given


def _s3_option(name: str, parse: Callable[[str], str]) -> str:
    try:
        return parse(text(name))
    except ValueError as error:
        raise ImproperlyConfigured(f"{name}: {error}") from None


def storage() -> dict[str, Any] | None:
    """Return the S3 settings from the STORAGE_* variables, or None if STORAGE_BUCKET is not set."""
    config = {
        "endpoint": url("STORAGE_ENDPOINT"),
        "region": text("STORAGE_REGION", "us-east-1"),
        "bucket": text("STORAGE_BUCKET"),
        "prefix": text("STORAGE_PREFIX").strip("/"),
        "access_key_id": secret("STORAGE_ACCESS_KEY_ID"),
        "secret_access_key": secret("STORAGE_SECRET_ACCESS_KEY"),
        "force_path_style": boolean("STORAGE_FORCE_PATH_STYLE", bool(text("STORAGE_ENDPOINT"))),
        "instance_credentials": boolean("STORAGE_INSTANCE_CREDENTIALS", False),
        "storage_class": _s3_option("STORAGE_S3_CLASS", s3_options.parse_storage_class),
        "kms_key_id": _s3_option("STORAGE_KMS_KEY_ID", s3_options.parse_kms_key),
        "extend_locks": boolean("STORAGE_EXTEND_LOCKS", False),
    }
    if config["bucket"]:
        # The Compose file always sets an access key, so having both cannot be an error.
        unused = ("access_key_id", "secret_access_key") if config["instance_credentials"] else ()
        return config | dict.fromkeys(unused, "")
    for name in ("endpoint", "access_key_id", "secret_access_key", "instance_credentials"):
        variable = f"STORAGE_{name.upper()}"
        if config[name]:
            raise ImproperlyConfigured(
                f"{variable} is set without STORAGE_BUCKET, so backups would be stored on "
                "this host. Set STORAGE_BUCKET, or unset the other STORAGE_ variables."
            )
    return None


def _load_files() -> None:
    """Add the variables from .env files to the environment. A variable that is already set wins."""
    if given := text("PGBR_ENV_FILE"):
        _load(Path(given), required=True)
    elif not paths.INSTALLED:
        _load(paths.ROOT / ".env")
    else:
        # The two differ if the first file sets PGBR_HOME, or if root's state is kept in /var/lib.
        if not text("PGBR_HOME"):
            _load(paths.user_data() / "pgbr" / ".env")
        _load(home() / ".env")


def _load(path: Path, *, required: bool = False) -> None:
    """Add the variables from one .env file to the environment.

    An unreadable file is skipped, unless that could start the wrong instance. That case and an invalid line
    raise `ImproperlyConfigured`. Lines that may be mistakes are added to `env_file.WARNINGS`.
    """
    try:
        settings = env_file.parse(path.read_bytes())
    except env_file.InvalidLine as error:
        raise ImproperlyConfigured(f"Line {error.line} of {path} {error}") from None
    except ValueError as error:
        raise ImproperlyConfigured(f"The settings file {path} {error}") from None
    except OSError as error:
        # A checkout's .env may be meant for Docker Compose and be readable only by its owner.
        if required or (paths.INSTALLED and os.path.isfile(path)):
            raise ImproperlyConfigured(f"The settings file {path} cannot be read: {error}") from error
        return
    for name, setting in settings.items():
        # The values are also equal if a parent process loaded the same file.
        is_used = os.environ.setdefault(name, setting.value) == setting.value
        warning = f"Line {setting.line} of {path} {setting.warning}"
        if is_used and setting.warning and warning not in env_file.WARNINGS:
            env_file.WARNINGS.append(warning)


_load_files()
