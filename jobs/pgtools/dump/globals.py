"""Dumping a server's roles and tablespaces, which a dump of a single database does not contain."""

from __future__ import annotations

from jobs.pgtools.programs.toolset import Toolset


def globals_argv(toolset: Toolset, dbname: str, *, role_passwords: bool) -> list[str]:
    """Return the pg_dumpall command line that writes the globals to stdout as SQL.

    `dbname` is any database that the role may connect to. Other connection settings come from the
    environment, as for pg_dump. Only superusers can read password hashes (see
    `ServerFacts.reads_role_passwords`), so `role_passwords` must be false for other roles.
    """
    argv = [str(toolset.tool("pg_dumpall")), "--globals-only", "--no-password", f"--database={dbname}"]
    return argv if role_passwords else [*argv, "--no-role-passwords"]
