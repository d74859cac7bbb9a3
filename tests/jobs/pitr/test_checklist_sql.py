"""The SQL that the checklist offers with point-in-time recovery, run on a real server."""

import html
import re
import subprocess

import psycopg
import pytest
from django.urls import reverse
from psycopg import sql

from jobs.databases.registration import check_connection, register
from jobs.models import PitrServer, RestoreJob
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.forms import Form
from tests.jobs.pitr import sources
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streaming import run_base_backups, streaming
from tests.jobs.pitr.test_guide import guide, review, submit
from tests.jobs.restore.conftest import number
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize("is_owner", [True, False], ids=["owner", "reader"])
def test_the_checklists_sql_is_enough_for_recovery_and_a_copy(superuser, is_owner):
    role, client = 'Back"up; role', browser(superuser)
    with sources.started() as start:
        source = start(17)
        create = "CREATE ROLE {} LOGIN PASSWORD 'secret' IN ROLE pg_read_all_data"
        source.execute(sql.SQL(create).format(sql.Identifier(role)))
        source.execute(sql.SQL("ALTER SYSTEM RESET max_slot_wal_keep_size"))
        sources.configure(source)
        url = source.url("shop", role, "secret")
        if is_owner:
            source.execute(sql.SQL("ALTER DATABASE shop OWNER TO {}").format(sql.Identifier(role)))
        with psycopg.connect(url if is_owner else source.url("shop")) as session:
            session.execute("CREATE TABLE orders AS SELECT generate_series(1, 50) AS n")
        shop = register(superuser, "shop", url, by=superuser)
        check_connection(shop)
        enable = reverse("pitr-enable", args=[shop.pk])
        assert "lacks the REPLICATION privilege" in client.get(enable).text
        assert "lacks the CREATEDB privilege" in client.get(enable).text
        grant = 'GRANT "app" TO "Back""up; role";'
        assert (grant in html.unescape(client.get(enable).text)) != is_owner

        overview = client.get("/admin/").text
        assert enable in overview
        assert "pg_hba.conf" in overview
        script = html.unescape(re.search(r'id="step-sql"[^>]*>(.*?)</pre>', overview, re.DOTALL)[1])
        psql = [source.cluster.tools.bin / "psql", "-Xq", "-vON_ERROR_STOP=1", source.superuser_url()]
        subprocess.run(psql, input=script, text=True, check=True)

        until(lambda: "is unlimited" not in client.get(enable).text, "the server has reloaded")
        assert not re.search("lacks the|not a member", client.get(enable).text)
        assert client.post(enable, Form(client.get(enable).text).sent("go")).status_code == 302
        with streaming(PitrServer.objects.get()) as streamer:
            run_base_backups(streamer)
            streamer.catch_up()
        assert "step-sql" not in client.get("/admin/").text
        submit(client, review(client, client.get(guide(shop, "copy"))), step="go")
        complete_queued()
        assert (
            number(source, RestoreJob.objects.get(mode="new").target_name, "SELECT count(*) FROM orders")
            == 50
        )
