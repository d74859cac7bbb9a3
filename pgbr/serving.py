"""What a web process needs for its event streams: threads, connections and open files that fit each other.

pgbr/gunicorn_config.py takes these numbers, before any settings are read.
"""

from __future__ import annotations

import resource

from pgbr import env

# Requests at once, and so connections to our database: looks at other servers take up to 6, uploads up to 4.
ORDINARY = 16
# Connections beside the streams that are being served, kept alive or have not sent their request yet.
SPARE_CONNECTIONS = 250
# Listening sockets, logs, our database, storages, pipes to tools: what a process opens beside its clients.
OTHER_FILES = 250
REMEDY = (
    "Lower SSE_MAX_CLIENTS, or raise the limit (`ulimit -Hn`, LimitNOFILE= of systemd, ulimits: of compose)."
)


def streams() -> int:
    """How many browsers may watch live."""
    return env.integer("SSE_MAX_CLIENTS", 200, minimum=0, maximum=10_000)


def threads() -> int:
    """A stream has a thread for itself, so ordinary requests always find one of theirs."""
    return streams() + ORDINARY


def connections() -> int:
    return threads() + SPARE_CONNECTIONS


def open_files() -> int:
    return connections() + OTHER_FILES


def misfits(given_threads: int, given_connections: int) -> list[str]:
    """What does not fit, in sentences, when somebody gives gunicorn other numbers."""
    found = []
    if given_threads <= streams():
        found.append(
            f"{given_threads} threads and SSE_MAX_CLIENTS={streams()} leave none to ordinary requests: "
            f"at least {streams() + 1} are needed, {threads()} are advised."
        )
    if given_connections <= given_threads:
        found.append(
            f"{given_connections} worker_connections are too few for {given_threads} threads: "
            f"{given_threads + SPARE_CONNECTIONS} are advised."
        )
    return found


def shortage() -> str:
    """Why the system does not let a process open as many files as that takes; "" when it does."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if hard == resource.RLIM_INFINITY or hard >= open_files():
        return ""
    return f"SSE_MAX_CLIENTS={streams()} takes {open_files()} open files, and a process may have {hard} here."


def allow_open_files() -> None:
    """Raise the soft limit of this process and its children. `RuntimeError` when that is not allowed."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= open_files():
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (open_files(), hard))
    except (ValueError, OSError) as error:
        raise RuntimeError(f"{shortage() or error} {REMEDY}") from error
