"""The numbers of threads, connections and open files that a web process needs for its streams.

The Gunicorn configuration uses these before Django's settings are loaded.
"""

from __future__ import annotations

import resource

from pgbr import env

# The limit on concurrent ordinary requests, and therefore on metadata database connections. Checks of other
# servers use up to 6 of them, and uploads up to 4.
REQUEST_THREADS = 16
# The limit on API requests that wait for a job. Each has a connection and a thread outside the pool.
MAX_WAITERS = 200
# Extra client connections, for those that are kept alive or have not sent their request yet.
SPARE_CONNECTIONS = 250
# Descriptors other than client connections: listening sockets, logs, the metadata database, storages and
# pipes to tools.
OTHER_FILES = 250
FILE_LIMIT_HINT = (
    "Lower SSE_MAX_CLIENTS, or raise the limit (`ulimit -Hn`, LimitNOFILE= in systemd, ulimits: in Compose)."
)


def max_streams() -> int:
    """Return the maximum number of concurrent event streams."""
    return env.integer("SSE_MAX_CLIENTS", 200, minimum=0, maximum=10_000)


def threads() -> int:
    """Return the thread count: one per event stream, plus those reserved for ordinary requests."""
    return max_streams() + REQUEST_THREADS


def connections() -> int:
    return threads() + MAX_WAITERS + SPARE_CONNECTIONS


def required_open_files() -> int:
    return connections() + OTHER_FILES


def sizing_errors(given_threads: int, given_connections: int) -> list[str]:
    """Return error messages for Gunicorn thread and connection counts that are too low."""
    errors = []
    if given_threads <= max_streams():
        errors.append(
            f"{given_threads} threads and SSE_MAX_CLIENTS={max_streams()} leave none for ordinary requests. "
            f"Use at least {max_streams() + 1} (recommended: {threads()})."
        )
    if given_connections <= given_threads:
        errors.append(
            f"{given_connections} worker_connections are too few for {given_threads} threads "
            f"(recommended: {given_threads + MAX_WAITERS + SPARE_CONNECTIONS})."
        )
    return errors


def file_limit_error() -> str:
    """Return an error message if the hard limit on open files is too low, or "" otherwise."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if hard == resource.RLIM_INFINITY or hard >= required_open_files():
        return ""
    return (
        f"SSE_MAX_CLIENTS={max_streams()} requires {required_open_files()} open files, "
        f"but the limit is {hard}."
    )


def raise_file_limit() -> None:
    """Raise the soft open file limit of this process and its children, or raise `RuntimeError`."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= required_open_files():
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (required_open_files(), hard))
    except (ValueError, OSError) as error:
        raise RuntimeError(f"{file_limit_error() or error} {FILE_LIMIT_HINT}") from error
