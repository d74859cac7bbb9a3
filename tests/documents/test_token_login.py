"""Run the script in docs/databases.md that renews a login token. A changing password imitates the token."""

import os
import uuid

import psycopg

from pgbr.postgres.client.connection.conninfo import Conninfo
from tests import servers
from tests.documents.pages import blocks, follow
from tests.workers import CHECKOUT


def test_each_login_uses_the_token_that_the_script_wrote_last(tmp_path):
    script = next(block for block in blocks(CHECKOUT / "docs" / "databases.md") if "umask" in block)
    script = 'aws() { echo "$TOKEN"; }\n' + script.replace("/var/lib/pgbr", str(tmp_path))
    server, role = servers.get(17), f"token_{uuid.uuid4().hex[:8]}"
    url = f"postgresql://{role}@127.0.0.1:{server.port}/postgres?passfile={tmp_path}/shop.pgpass"
    conninfo = Conninfo.parse(url, trusted=True)
    with psycopg.connect(server.superuser_url(), autocommit=True) as admin:
        admin.execute(f"CREATE ROLE {role} LOGIN")
        try:
            for signature in ("first", "second"):
                token = f"db.example.com:5432/?Action=connect&X-Amz-Signature={signature}%2F"
                admin.execute(f"ALTER ROLE {role} PASSWORD '{token}'")
                follow(script, tmp_path, {"PATH": os.defpath, "TOKEN": token})
                with conninfo.connect(tmp_path, "pgbr/test") as session:
                    assert session.pgconn.used_password
        finally:
            admin.execute(f"DROP ROLE {role}")
