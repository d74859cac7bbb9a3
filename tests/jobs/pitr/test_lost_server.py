"""From a lost server to backups of the new one: the Overview's states, and Switch over after a restore."""

import json
import re

import psycopg
import pytest
from django.urls import reverse
from psycopg import sql

from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import register
from jobs.models import BackupJob, Database, PitrServer, RestoreJob
from jobs.pitr.windows import windows_of
from jobs.queue.claim import claim
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr import sources
from tests.jobs.pitr.base_backups import start_job
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streaming import protect, streaming
from tests.jobs.pitr.test_guide import guide, review, submit
from tests.jobs.restore.conftest import number
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
PASSWORD = servers.PASSWORDS[servers.APP]


class Site:
    """A database "shop" that connects as a limited role, and a new server with an empty one."""

    def __init__(self, start, user, call):
        self.user, self.call, self.client = user, call, browser(user)
        self.old, self.new = start(17), start(17)
        self.write("CREATE TABLE orders AS SELECT generate_series(1, 50) AS n")
        self.shop = register(user, "shop", self.old.url("shop"), by=user)

    def write(self, statement):
        with psycopg.connect(self.old.url("shop")) as session:
            session.execute(statement)

    def run(self, *command):
        return self.call(*command, "--user", self.user.username)

    def back_up(self):
        self.run("enqueue_backup", "shop")
        (job,) = claim("backup", 1, "tests")
        start_job(job).thread.join(120)
        return BackupJob.objects.get(pk=job.id, status="completed")

    def restore_on_new_server(self):
        """Follow the guide, and return the job and the URL of its Switch over."""
        form = {"url": self.new.superuser_url(), "dbname": "shop"}
        page = self.client.post(guide(self.shop, "server"), form, follow=True)
        submit(self.client, review(self.client, page), step="go")
        complete_queued()
        job = RestoreJob.objects.get()
        return job, reverse("admin:jobs_restorejob_switch_over", args=[job.pk])

    def states(self):
        return {
            each["name"]: each["state"] for each in json.loads(self.run("status", "--json").out)["databases"]
        }

    def login(self):
        found = conninfo_for(Database.objects.get(name="shop"))
        return found.user, int(found.port)


@pytest.fixture
def site(superuser, call):
    with sources.started() as start:
        yield Site(start, superuser, call)


def test_a_lost_server_is_unreachable_until_one_switch_over_that_keeps_the_role(site):
    site.back_up()
    with streaming(server := protect(site.shop, site.user)) as streamer:
        site.write("INSERT INTO orders SELECT generate_series(51, 57)")
        streamer.catch_up()
        site.old.stop()
        until(lambda: "Connection refused" in streamer.step().error, "streaming fails")
    overview = site.client.get("/admin/").text
    assert ("Unreachable" in overview, "PITR stalled" in overview) == (True, False)
    assert guide(site.shop, "server") in overview

    job, switch = site.restore_on_new_server()
    assert site.states() == {"shop": "unreachable", "shop-new": "target"}
    assert "Everything" not in site.client.get("/admin/").text
    assert f"database switch-over {job.pk}" in site.run("status").out
    assert f"database switch-over {job.pk}" in site.run("wait_job", str(job.pk)).out
    assert "ignore_writes" not in site.client.get(switch).text
    assert site.client.post(switch, {"password": f"{PASSWORD}\0"}).status_code in (200, 400)
    for form, refusal in (({}, "Enter it again"), ({"password": "wrong"}, "authentication failed")):
        assert refusal in site.client.post(switch, form).text
    assert site.login() == ("app", site.old.port)

    page = site.client.post(switch, {"password": PASSWORD}, follow=True).text
    assert re.findall('<li class="(success|info|warning|error)"', page) == ["success"]
    assert reverse("pitr-enable", args=[site.shop.pk]) in page
    assert site.login() == ("app", site.new.port)
    assert site.states() == {"shop": "problem"}, "it has lost point-in-time recovery"
    assert windows_of(server)
    assert "already switched" in site.run("switch_over", str(job.pk), "--yes").err

    protect(Database.objects.get(), site.user)
    with streaming(PitrServer.objects.get(enabled=True)) as streamer:
        streamer.catch_up()
    assert site.states() == {"shop": "good"}
    site.run("enqueue_restore", str(site.back_up().pk), "--into", "shop", "--as", "restored")
    complete_queued()
    assert number(site.new, "restored", "SELECT count(*) FROM orders") == 57


def test_writes_that_the_restore_lacks_are_never_dropped_silently(site):
    site.new.drop_database("shop")
    site.back_up()
    site.old.stop()
    job, switch = site.restore_on_new_server()
    api, path = client_for(site.user), f"/jobs/{job.pk}/switch-over"
    assert "ignore_writes" not in site.client.get(switch).text
    assert site.run("switch_over", str(job.pk), "--check").code == 0

    def refusals():
        said = site.run("switch_over", str(job.pk), "--yes")
        answer = api.post(path, {"confirm": "shop", "password": PASSWORD})
        page = site.client.post(switch, {"password": PASSWORD})
        assert (said.code, answer.status_code, site.login()) == (2, 409, ("app", site.old.port))
        assert 'name="ignore_writes"' in page.text
        return said.err, answer.text, page.text

    site.old.start()
    site.write("INSERT INTO orders VALUES (51)")
    assert all("still answers" in text for text in refusals())
    site.old.execute(sql.SQL("ALTER ROLE app NOLOGIN"))
    assert all("still answers" in text for text in refusals())
    site.old.execute(sql.SQL("ALTER ROLE app LOGIN"))
    site.back_up()
    site.old.stop()
    assert all("has stored newer data" in text for text in refusals())

    accepted = {"confirm": "shop", "ignore_writes": True}
    assert "is not sent to another server" in api.post(path, accepted).text
    for malformed in ("a\0b", "\ud800"):
        assert api.post(path, accepted | {"password": malformed}).status_code in (400, 409, 422)
    helper = Database.objects.filter(name="shop-new")
    site.new.execute(sql.SQL("ALTER DATABASE shop RENAME TO aside"))
    site.new.create_database("shop")
    assert "was replaced" in api.post(path, accepted | {"password": PASSWORD}).text
    site.new.drop_database("shop")
    site.new.execute(sql.SQL("ALTER DATABASE aside RENAME TO shop"))
    site.new.execute(sql.SQL("ALTER ROLE app PASSWORD NULL"))
    command = ("switch_over", str(job.pk), "--yes", "--ignore-writes")
    assert "--use-target-role" in site.run(*command).err
    assert site.login() == ("app", site.old.port)
    helper.update(protected=True)
    assert site.run(*command, "--use-target-role").code == 0
    assert (site.login(), helper.exists()) == (("postgres", site.new.port), True)


def test_an_old_server_that_still_runs_keeps_streaming_after_an_accepted_switch(site):
    with streaming(server := protect(site.shop, site.user)) as streamer:
        streamer.catch_up()
        _, switch = site.restore_on_new_server()
        accepted = {"password": PASSWORD, "ignore_writes": "on"}
        assert "still answers" in site.client.post(switch, accepted, follow=True).text
        site.write("INSERT INTO orders VALUES (51)")
        written_at = streamer.catch_up()
    assert written_at in windows_of(server)[-1]
    assert site.login() == ("app", site.new.port)
    assert site.states() == {"shop": "never", "shop-old": "target"}
