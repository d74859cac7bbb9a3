"""Histories and repairs treat a mistyped condition alike, and name the right spelling."""

import pytest

from jobs.models import RestoreJob
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.row_history.test_jobs import history as history

pytestmark = pytest.mark.slow
USERS = """
CREATE DOMAIN number AS int; CREATE TYPE "100%" AS ENUM ('calm');
CREATE TABLE users (id number PRIMARY KEY, name text, mood "100%", seen timestamptz, facts jsonb);
INSERT INTO users VALUES (47, 'ada', 'calm', '2026-01-01 05:00+00', 'null'), (48, 'mei', NULL, NULL, NULL)
"""


def test_value_that_its_type_rejects_is_refused_before_a_job_starts(repairs, history):
    shop = repairs.start(USERS)
    (before,) = shop.run("SELECT now()")
    mistake = shop.commit("UPDATE users SET name = NULL")
    for option, advice in {
        "--where=id='47'": "without quotes",
        '--where=users.mood!="calm"': "without quotes",
        "--where-new=seen = NULL": "'seen is null'",
        "--where=id<>null": "'id is not null'",
    }.items():
        selection = "--table=users", "--column=name", option
        for said in (
            history(*selection),
            repairs.enqueue(f"--transaction={mistake}", option),
            repairs.enqueue(f"--at={before}", *selection),
        ):
            assert said.code == 2
            assert advice in said.err
    assert "not valid" in history("--table=users", "--where=id=x").err
    assert not RestoreJob.objects.exists()


def test_text_that_is_written_as_sql_is_refused_unless_it_occurs(repairs, history):
    shop = repairs.start(USERS)
    mistake = shop.commit("UPDATE users SET name = NULL WHERE id = 47")
    other = shop.commit("""UPDATE users SET name = '"mei"' WHERE id = 48""")

    def search(*options):
        return history("--table=users", "--ids", *options)

    for option, advice in {
        "--where-new=name=NULL": "'name is null'",
        '--where=name!="ada"': "quotes",
    }.items():
        said = search(option)
        assert said.code == 1
        assert said.out == ""
        job = RestoreJob.objects.latest("created_at")
        assert advice in job.error
        assert advice in job.flags["notices"][-1]
    assert "'name is null'" in repairs.attempt(f"--transaction={mistake}", "--where-new=name=NULL").error
    assert search("--where-new=name is null", "--where=facts=null").out == f"--transaction={mistake}\n"
    assert search('--where=name="mei"').out == f"--transaction={other}\n"


def test_time_without_a_zone_is_explained(repairs, history):
    shop = repairs.start(f"{USERS}; ALTER DATABASE shop SET TimeZone = 'Asia/Tokyo'")
    shop.run("DELETE FROM users")

    said = history("--table=users", "--where=seen=2026-01-01 14:00")

    assert "deleted id=47" in said.out
    assert "stands for 2026-01-01 05:00:00 UTC" in said.out
    assert "Asia/Tokyo" in said.err
    assert "2026-01-01" not in str(RestoreJob.objects.get().flags)
