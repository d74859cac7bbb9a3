"""The upgrade of a 1.4.0 instance with searches, previews, dismissed alarms and Undo data."""

import json

import pytest

from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.conftest import source as source
from tests.jobs.pitr.streamed import run
from tests.upgrading.instance import ACCOUNTS, installed, plans
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
RELEASE = "cf0d5c9f"
READ_PAGES = """
import json
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

client = Client(headers={{"host": "localhost"}})
client.force_login(User.objects.get(is_superuser=True))
for job in {jobs}:
    page = client.get(reverse("admin:jobs_restorejob_change", args=[job]), follow=True)
    print(json.dumps([page.status_code, page.text]))
"""


def pages(instance, *jobs):
    """Return the dashboard's page of each job."""
    lines = instance.run("shell", "--no-imports", "-c", READ_PAGES.format(jobs=jobs)).splitlines()
    responses = [json.loads(line) for line in lines]
    assert [status for status, _ in responses] == [200] * len(jobs)
    return [text for _, text in responses]


def alarmed_tables(instance):
    report = instance.attempt("status").stdout
    return {table for table in ("dismissed", "pending", "nightly") if f"public.{table}" in report}


def recovery_points(instance):
    """Return the IDs of the recovery points, newest first."""
    return [json.loads(line)["id"] for line in instance.run("pitr", "points", "shop", "--json").splitlines()]


def truncate(instance, source, table):
    """Empty a table, wait for its alarm, and return the ID of its recovery point."""
    run(source, f"TRUNCATE {table}")
    until(lambda: table in alarmed_tables(instance), "the TRUNCATE has raised an alarm")
    return recovery_points(instance)[0]


def test_everything_that_the_earlier_release_stored_opens(check_out, empty_database, source):
    tables = ("repaired", "single", "several", "dumped", "timed", "dismissed", "pending", "nightly")
    run(source, *map(ACCOUNTS.format, tables), "UPDATE single SET name = 'Zoë Quill' WHERE id = 5")
    with installed(check_out(RELEASE), empty_database(), source) as instance:
        with instance.working():
            instance.protect()
            instance.run("backup", "shop")
            ((start,),) = run(source, "SELECT clock_timestamp()::text")
            run(
                source,
                *(f"UPDATE {table} SET plan = 'free'" for table in ("repaired", "several", "timed")),
                "DELETE FROM single WHERE id <= 10",
                "UPDATE several SET plan = 'trial'",
                "DELETE FROM dumped WHERE id > 90",
            )
            search = instance.result("history", "shop", "--search=quill")
            (entry,) = search["history"]["entries"]
            mistake = instance.history("repaired")[1]
            run(source, "UPDATE repaired SET plan = 'gold' WHERE id = 7")
            repair = instance.result("repair", "shop", *mistake, "--skip-conflicts", "--yes")["id"]
            previews = {
                "single": instance.preview(f"--transaction={entry['transaction']}"),
                "several": instance.preview(*instance.history("several")[1]),
                "dumped": instance.preview("--from=latest", "--table=dumped"),
                "timed": instance.preview(f"--at={start}", "--until=now", "--table=timed"),
            }
            instance.run("pitr", "routine", "shop", "--dismiss", truncate(instance, source, "dismissed"))
            instance.run("pitr", "routine", "shop", "--mark", truncate(instance, source, "nightly"))
            truncate(instance, source, "pending")
            assert alarmed_tables(instance) == {"pending"}

        instance.upgrade()

        (opened,) = instance.result("job", "wait", search["id"])["history"]["entries"]
        assert opened["transaction"] == entry["transaction"]
        assert [change["old"]["name"] for change in opened["changes"]] == ["Zoë Quill"]
        assert "Zoë Quill" in instance.run("job", "wait", search["id"])
        search_page, repair_page, *preview_pages = pages(instance, search["id"], repair, *previews.values())
        assert "Quill" in search_page
        assert "Undo" in repair_page
        for (table, preview), page in zip(previews.items(), preview_pages, strict=True):
            assert f"public.{table}" in page
            assert "Sample rows" in instance.run("job", "wait", preview)
        instance.run("undo", repair, "--yes")
        assert plans(source, "repaired") == {"free": 99, "gold": 1}
        instance.run("undo", repair, "--redo", "--yes")
        assert plans(source, "repaired") == {"pro": 99, "gold": 1}

        with instance.working():
            run(source, "INSERT INTO nightly (name) SELECT name FROM several", "TRUNCATE nightly")
            for table, preview in previews.items():
                before = plans(source, table)
                refused = instance.attempt("repair", "shop", "--apply", preview, "--yes")
                assert "Start a new preview" in refused.stdout + refused.stderr
                assert plans(source, table) == before
            until(lambda: len(recovery_points(instance)) == 4, "the last TRUNCATE is listed")
            assert alarmed_tables(instance) == {"pending"}
