"""Conversion of libpq and client tool errors into short messages with advice."""

from __future__ import annotations

import re
import signal

from pgbr.invocation import command
from pgbr.postgres.client.errors import ConnectionFailed, LoginRefused
from pgbr.postgres.client.quoted_values import mark_tool_log
from pgbr.postgres.client.server_errors import SEVERITY, quoted_names
from pgbr.postgres.client.transient import WRONG_ROLE, is_transient_login_error
from pgbr.util.private_text import shorten
from pgbr.util.text import quote_identifier

GRANT_HINT = "Grant the role USAGE and SELECT, or membership in pg_read_all_data."
CONNECT_HINT = "Have the database's owner or a PostgreSQL superuser run: GRANT CONNECT ON DATABASE {} TO {};"
ANY_CONNECT_HINT = CONNECT_HINT.format("database_name", "role_name")
LARGE_OBJECT_HINT = (
    "Each large object needs its own privilege: have its owner run GRANT SELECT ON LARGE OBJECT oid TO the "
    "role, or connect as that owner."
)
ROW_SECURITY_HINT = (
    "Use a role with BYPASSRLS, or have a PostgreSQL superuser run ALTER ROLE role_name BYPASSRLS."
)
RECOVERY_CONFLICT_HINT = (
    "A standby cancels a dump that delays its replay. Raise max_standby_streaming_delay on the standby above "
    "the dump's duration, or dump from the primary. hot_standby_feedback = on prevents only the conflicts "
    "with VACUUM."
)
TLS_MODE_HINT = (
    f"To change an added database's TLS mode, run `{command('database edit NAME --sslmode MODE')}`."
)
UNREACHABLE = "The server is unreachable."
CLOSED_HINT = "The server closed the connection. Check its log."
LOCK_HINT = "Another session holds a lock on a table. Try again later, or increase the lock wait timeout."
# For errors on pgbr's own sessions. libpq reports no SQLSTATE for a failed login.
SQLSTATE_HINTS = {
    **dict.fromkeys(("57P01", "57P02", "08006"), CLOSED_HINT),
    "53100": "The database server's disk is full. Free up space there, then re-run the job.",
    "55P03": LOCK_HINT,
}
# The words of libpq, the tools and English servers.
HINTS = (
    (
        r"password authentication failed",
        "Check the user and password in the connection settings. In a URL's password, write % as %25.",
    ),
    (r"no password supplied", "The server requires a password. Add one to the connection settings."),
    (
        r"pg_hba\.conf.*no encryption",
        "The server's pg_hba.conf does not allow this user to connect from this host without TLS. If the "
        "server supports TLS, set the TLS mode to “require”. Otherwise, add a line to pg_hba.conf.",
    ),
    (
        r"pg_hba\.conf",
        ("The server's pg_hba.conf does not allow this user to connect from this host. Add a line for it."),
    ),
    (r"not permitted to log in", "Have a PostgreSQL superuser grant LOGIN to the role, or use another role."),
    (r"could not translate host name|not known|failed to resolve host", "Check the host name."),
    (r"Connection refused", "Check that PostgreSQL is running on that host and listening on that port."),
    (
        r"timeout expired|timed out|connection timeout",
        f"{UNREACHABLE} Check the host, port and firewall.",
    ),
    (r"server does not support SSL", f"Enable ssl on the server. {TLS_MODE_HINT}"),
    (
        r"certificate verify failed|self-signed|signature failure",
        f"The server's certificate is not signed by the given CA. Check the CA file. {TLS_MODE_HINT}",
    ),
    (
        r"does not match host name",
        f"The server's certificate is for another host name, which verify-ca accepts. {TLS_MODE_HINT}",
    ),
    (r"database .* does not exist", "The database was dropped or renamed, or its name is misspelled."),
    (r"role .* does not exist", "Check the user in the connection settings."),
    (
        r"too many clients|connection slots|too many connections",
        "The server has no free connection slot. Close other connections, raise max_connections, or run "
        "fewer jobs concurrently.",
    ),
    (r"server version mismatch", f"Install newer client tools: `{command('pgtools install MAJOR')}`."),
    (r"conflict with recovery", RECOVERY_CONFLICT_HINT),
    (r"row-level security", ROW_SECURITY_HINT),
    (r"does not have CONNECT privilege", ANY_CONNECT_HINT),
    (r"permission denied for large object", LARGE_OBJECT_HINT),
    (r"permission denied for", GRANT_HINT),
    (
        r"server closed the connection|terminating connection|the connection is (?:lost|closed)",
        CLOSED_HINT,
    ),
    (r"lock timeout|LOCK TABLE", LOCK_HINT),
    (
        r"No space left on device",
        ("Free disk space on this host, or use a format that needs no temporary files."),
    ),
    (r"no matching", "Correct the pattern. Names with upper-case letters need double quotes."),
)
# Only this many characters are searched. A server's message can be arbitrarily long, and the patterns scan
# ahead from every possible start.
MAX_SEARCHED_CHARS = 4_000
# A failed LOCK TABLE quotes the names of all tables, so errors are truncated.
MAX_ERROR_CHARS = 600
MAX_ERROR_LINES = 6
DETAIL = re.compile(r"(?:(?:pg_\w+|psql):| )*(detail|hint|DETAIL|HINT): +")
NOISE = re.compile(
    r'connection failed: |connection to server (?:at|on socket) "[^"]*"(?: \([^)]*\))?(?:, port \d+)? '
    r"failed: |FATAL: +|Is the server running .*connections.*\?"
)


def find_hint(text: str) -> str:
    """Return advice for an error message from libpq or a tool, or "" if there is none."""
    searched = text[:MAX_SEARCHED_CHARS]
    return next((advice for pattern, advice in HINTS if re.search(pattern, searched)), "")


def with_hint(text: str, *, longest: int = 2_000) -> str:
    """Return the error text, truncated to `longest` characters, followed by any advice."""
    advice = find_hint(text)
    text = shorten(text, longest, "…")
    return f"{text.rstrip('.')}. {advice}" if advice else text


def format_query_error(text: str, sqlstate: str | None) -> str:
    """Format the error of a query on pgbr's own session as one line, with advice for its SQLSTATE."""
    if not sqlstate:
        return format_connection_error(text)
    line = " ".join(shorten(text, MAX_SEARCHED_CHARS).split())
    advice = SQLSTATE_HINTS.get(sqlstate)
    return f"{line.rstrip('.')}. {advice}" if advice else line


def format_login_error(text: str, user: str, dbname: str) -> str:
    """Format the error of a failed login like `format_connection_error`.

    If the server's words are unknown, as in another language, the advice follows the name that they quote.
    """
    grant = CONNECT_HINT.format(quote_identifier(dbname), quote_identifier(user))
    message = format_connection_error(text).replace(ANY_CONNECT_HINT, grant)
    refusal = re.search(f"failed: {SEVERITY}(.*)", text[:MAX_SEARCHED_CHARS])
    if refusal is None or find_hint(message) or is_transient_login_error(text):
        return message
    names, checks = quoted_names(refusal[1]), []
    if user in names:
        checks.append("the user and password are correct, and that the role may log in")
    if dbname in names:
        checks.append("the database exists, and that the role may connect to it")
    checks.append("the server and the role have a free connection slot")
    return f"{message.rstrip('.')}. " + " ".join(f"Check that {check}." for check in checks)


def login_failure(message: str, text: str, dbname: str) -> ConnectionFailed:
    """Return the exception with `message` for a login that failed with libpq's error `text`."""
    refusal = re.search(f"failed: (?:{SEVERITY}|fe_sendauth: )(.*)", text[:MAX_SEARCHED_CHARS])
    transient = is_transient_login_error(text)
    if refusal is None:
        return ConnectionFailed(message, transient=transient)
    if LoginRefused.HBA in refusal[1]:  # The file has this name in every language.
        return LoginRefused(message, rule=LoginRefused.HBA)
    if re.search("authentication failed|no password supplied", refusal[1]):
        return LoginRefused(message, concerns_database=False, rule=LoginRefused.AUTHENTICATION)
    return LoginRefused(message, concerns_database=dbname in refusal[1], transient=transient)


def got_no_answer(error: Exception) -> bool:
    """Return whether an error is a failed connection to which no PostgreSQL server replied."""
    if not isinstance(error, ConnectionFailed) or isinstance(error, LoginRefused):
        return False
    return error.transient and not WRONG_ROLE.search(str(error))


def format_connection_error(text: str) -> str:
    """Format a connection error as one line, without the address that libpq repeats.

    If several hosts were tried, all of their failures are included.
    """
    text = text.partition("All failures were:")[2] or text
    return with_hint(" ".join(NOISE.sub("", text[:MAX_SEARCHED_CHARS]).split()))


def format_tool_error(tool: str, returncode: int, log: str) -> str:
    """Summarize a failed tool's stderr as its last errors, their details and advice.

    A negative `returncode` is the signal that terminated the tool.
    """
    log = mark_tool_log(log)
    errors = _error_lines(tool, log)
    if errors:
        return with_hint(" ".join(errors), longest=MAX_ERROR_CHARS)
    if returncode < 0:
        name = signal.Signals(-returncode).name
        return f"{tool} was killed by {name}, for example because the host ran out of memory."
    lines = [line for line in log.splitlines() if line.strip()]
    return with_hint(f"{tool} exited with status {returncode}: {lines[-1] if lines else 'no error message'}")


def _error_lines(tool: str, log: str) -> list[str]:
    """Return the last group of consecutive error lines in the log.

    Version 14 spreads one failure over several error lines, and later versions add detail lines. psql puts
    the file name and line number before the word ERROR. The server's CONTEXT lines are left out.
    """
    # Parallel workers write the program name, the space and the message separately, so they interleave. The
    # groups are possessive because a server that repeats psql's prefix could otherwise cause catastrophic
    # backtracking.
    start = re.compile(rf"(?:{re.escape(tool)}:(?:[^ ]+:\d+:)?+| )*+(?:error|fatal|ERROR|FATAL): +")
    found: list[str] = []
    in_group = False
    for line in log.splitlines():
        if found and tool == "pg_dump" and line.endswith("a worker process died unexpectedly"):
            continue  # The worker has already reported the cause.
        if line.startswith("CONTEXT: "):
            continue  # On 19 it follows a lock timeout, before the detail that names the tables.
        match = start.match(line)
        in_group = bool(in_group and (match or line.startswith("\t") or DETAIL.match(line)))
        if match or in_group:
            text = line[match.end() :] if match else DETAIL.sub(r"\1: ", line)
            found = [*(found if in_group else []), " ".join(text.split())]
        in_group = in_group or bool(match)
    return found[:MAX_ERROR_LINES]
