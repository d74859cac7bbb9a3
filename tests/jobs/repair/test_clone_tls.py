"""A clone's connection is as secure as the live database's, unless the user chooses otherwise."""

import psycopg
import pytest
from django.urls import reverse

from jobs.connections.conninfo import conninfo_for, set_connection
from jobs.errors import InvalidValue
from jobs.models import CloneRepair, Database
from schedules.clones.check import check_clones
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.dashboard.pages.conftest import browser
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders
from tests.pgbr.postgres.client.connection.certificates import Authority
from tests.pgbr.postgres.client.connection.test_tls import authority as authority
from tests.pgbr.postgres.client.connection.test_tls import place as place
from tests.pgbr.postgres.client.connection.test_tls import tls_server

pytestmark = pytest.mark.slow

OPTIONS = "sslmode=verify-full&channel_binding=require&ssl_min_protocol_version=TLSv1.3"


def with_table(url):
    with psycopg.connect(url) as session:
        session.execute("CREATE TABLE IF NOT EXISTS prices (id int PRIMARY KEY)")
    return url


@pytest.fixture
def live(backups, place, authority):
    url = with_table(place.server.superuser_url("secured"))
    database = backups.register(url)
    set_connection(database, f"{url}?{OPTIONS}", ca_certificate=authority.pem)
    database.save()
    return database


def test_clone_without_tls_is_refused_unless_its_url_has_a_mode(live):
    server = servers.private(17)
    try:
        url = with_table(server.create_database("clone"))
        for query in ("", "?", "?connect_timeout=9", "?sslmode="):
            with pytest.raises(InvalidValue, match="does not support SSL"):
                check_clones(live, ["prices"], url + query, by=live.user)
        assert check_clones(live, ["prices"], f"{url}?sslmode=disable", by=live.user).tables
    finally:
        servers.discard(server)


def test_command_page_and_api_take_the_clones_own_ca(live, backups, call, tmp_path):
    own, ca_file = Authority(), tmp_path / "ca.pem"
    ca_file.write_text(Authority().pem + own.pem)
    command = ["enqueue_clone_repair", live.name, "--table=prices", f"--user={live.user.username}"]
    api, page = client_for(live.user, "admin"), reverse("restore-clones", args=[live.pk])
    with tls_server(own) as server:
        url = with_table(server.superuser_url("secured"))
        assert "certificate verify failed" in call(*command, stdin=url).err
        said = call(*command, f"--ca-file={ca_file}", stdin=url)
        assert said.code == 0, said.err
        dump = backups.finish(CloneRepair.objects.get().id)
        assert dump.status == "completed", dump.error

        body = {"database": live.name, "tables": ["prices"], "before_url": url, "ca_certificate": own.pem}
        assert "ca_certificate" in api.post("/clone-repairs", body | {"ca_certificate": "nonsense"}).text
        assert api.post("/clone-repairs", body).status_code == 202
        assert 'name="ca_certificate"' in browser(live.user).get(page).text
        assert browser(live.user).post(page, body).status_code == 302
    options = [conninfo_for(clone).options for clone in Database.objects.filter(target_only=True)]
    assert options == [conninfo_for(live).options] * 3
