"""The upgrade of a 1.3.0 instance with histories, previews, skipped rows, routine rules and Undo data."""

import csv

import pytest

from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.conftest import source as source
from tests.jobs.pitr.streamed import run
from tests.upgrading.instance import ACCOUNTS, installed, plans

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
RELEASE = "ce3faa94"
POSTS = "CREATE TABLE posts (title text PRIMARY KEY, user_id int REFERENCES users)"


@pytest.fixture
def instance(check_out, empty_database, source):
    with installed(check_out(RELEASE), empty_database(), source) as made:
        yield made


def test_everything_that_the_earlier_release_stored_opens(instance, source):
    tables = ("repaired", "single", "several", "dumped", "timed", "users", "nightly")
    run(source, *map(ACCOUNTS.format, tables), POSTS, "INSERT INTO posts VALUES ('first', 1)")
    with instance.working():
        instance.protect()
        instance.run("backup", "shop")
        ((start,),) = run(source, "SELECT clock_timestamp()::text")
        run(
            source,
            *(f"UPDATE {table} SET plan = 'free'" for table in ("repaired", "single", "several", "timed")),
            "UPDATE several SET plan = 'trial'",
            "DELETE FROM dumped WHERE id > 90",
            "DELETE FROM posts",
            "DELETE FROM users",
            "ALTER SEQUENCE users_id_seq RESTART",
            "INSERT INTO users (name) VALUES ('stranger')",
            "TRUNCATE nightly",
        )
        history, mistake = instance.history("repaired")
        run(source, "UPDATE repaired SET plan = 'gold' WHERE id = 7")
        repair = instance.result("repair", "shop", *mistake, "--skip-conflicts", "--yes")["id"]
        previews = {
            table: instance.preview(*instance.history(table)[1]) for table in ("single", "several", "posts")
        }
        previews["dumped"] = instance.preview("--from=latest", "--table=dumped")
        previews["timed"] = instance.preview(f"--at={start}", "--until=now", "--table=timed", "--column=plan")
        point = instance.result("pitr", "points", "shop")["id"]
        rule = instance.result("pitr", "routine", "shop", f"--mark={point}")

    instance.upgrade()

    (stored,) = history["history"]["entries"]
    (opened,) = instance.result("job", "wait", history["id"])["history"]["entries"]
    assert [change["old"] for change in opened["changes"]] == [{"plan": "pro"}] * len(stored["changes"])
    assert opened["counts"] == {"updated": 100}
    assert instance.result("pitr", "routine", "shop").items() >= rule.items()
    (skipped,) = csv.DictReader(instance.run("job", "skipped-rows", repair, "--output=-").splitlines())
    assert (skipped["id"], skipped["plan"]) == ("7", "pro")
    for preview in previews.values():
        assert "Sample rows" in instance.run("job", "wait", preview)
    instance.run("undo", repair, "--yes")
    assert plans(source, "repaired") == {"free": 99, "gold": 1}
    instance.run("undo", repair, "--redo", "--yes")
    assert plans(source, "repaired") == {"pro": 99, "gold": 1}

    with instance.working():
        before = {table: plans(source, table) for table in tables}
        for preview in previews.values():
            refused = instance.attempt("repair", "shop", "--apply", preview, "--yes")
            assert "Start a new preview" in refused.stdout + refused.stderr
        assert {table: plans(source, table) for table in tables} == before
        for table in ("single", "several"):
            instance.run("repair", "shop", "--apply", instance.preview(*instance.history(table)[1]), "--yes")
            assert plans(source, table) == {"pro": 100}
