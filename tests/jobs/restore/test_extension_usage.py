"""Which role creates an extension that a script contains."""

import pytest

from jobs.restore.extensions.pg_cron import PG_CRON
from jobs.restore.extensions.usage import Source
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.restore.flags import RestoreFlags

CREATE = "CREATE EXTENSION IF NOT EXISTS pg_cron WITH SCHEMA pg_catalog;"


@pytest.mark.parametrize(
    ("script", "resets_role"),
    [
        (CREATE, False),
        (f"RESET ROLE; {CREATE} SET ROLE app;", True),
        (f"reset role;\r\nCREATE EXTENSION vector;\r\n{CREATE}\r\nset role app;", True),
        (f"RESET ROLE; CREATE EXTENSION vector; SET ROLE app;\n{CREATE}", False),
        (f"{CREATE}\nRESET ROLE;", False),
        (f"-- RESET ROLE;\n{CREATE}", False),
    ],
)
def test_last_role_change_before_the_extension_decides_who_creates_it(script, resets_role):
    contents = Contents("plain", "none", None, plain_head=script.encode())
    usage = Source(contents, {}, RestoreFlags(), "replace", stored=True, full=True).usage(PG_CRON)
    assert (usage.creates, usage.schema, usage.resets_role) == (True, "pg_catalog", resets_role)
