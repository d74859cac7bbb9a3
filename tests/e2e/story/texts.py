"""Realistic error messages and client tool logs for the demo data."""

from __future__ import annotations

LOGIN = (
    'pg_dump: error: connection to server at "10.0.4.12", port 5432 failed: FATAL:  password authentication '
    'failed for user "backup". Check the user and password in the connection settings.'
)
CLOSED = (
    'pg_dump: error: Dumping the contents of table "clicks" failed: PQgetResult() failed.\npg_dump: detail: '
    "Error message from server: server closed the connection unexpectedly\n\tThis probably means the server "
    "terminated abnormally\n\tbefore or while processing the request."
)
STALLED = (
    "Stalled 2 times: the worker process worker-1 died. The job may be what kills its worker (out of memory, "
    "or a crash), so it is not retried automatically."
)
ROLE = (
    'pg_restore: error: could not execute query: ERROR:  role "crm_owner" does not exist\nCommand was: ALTER '
    'TABLE public.contacts OWNER TO crm_owner;\n1 error. Nothing was changed: the new database "crm_check" '
    "was dropped again."
)
NAS = "[Errno 113] No route to host: the directory /mnt/nas/pgbr is not mounted."
TURN = "Waiting for another dump on db2.example.net to finish, because the concurrency limit is 1."

TABLES = (
    "public.customers", "public.orders", "public.order_items", "public.products", "public.payments",
    "public.shipments", "public.audit_log", "public.sessions",
)  # fmt: skip
STEPS = (
    "last built-in OID is 16383", "reading extensions", "identifying extension members", "reading schemas",
    "reading user-defined tables", "reading indexes", "reading constraints", "reading dependency data",
    "saving encoding = UTF8", "saving standard_conforming_strings = on",
)  # fmt: skip


def dump_log(tables: int = len(TABLES)) -> str:
    """Return the output of `pg_dump --verbose` up to the given number of tables."""
    lines = [*STEPS, *(f'dumping contents of table "{name}"' for name in TABLES[:tables])]
    return "".join(f"pg_dump: {line}\n" for line in lines)


def restore_log(tables: int = len(TABLES)) -> str:
    lines = ["connecting to database for restore", *(f'creating TABLE "{name}"' for name in TABLES)]
    lines += [f'processing data for table "{name}"' for name in TABLES[:tables]]
    return "".join(f"pg_restore: {line}\n" for line in lines)
