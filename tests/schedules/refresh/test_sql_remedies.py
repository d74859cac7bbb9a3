"""SQL that was written for psql either works in a refresh, or gets advice that does."""

from __future__ import annotations

import pytest

from jobs.errors import InvalidValue
from schedules.refresh import rules
from tests import servers
from tests.jobs.restore.conftest import completed
from tests.schedules.refresh.conftest import Site

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

UPDATE = "UPDATE people SET email = 'nobody';"
SETTING = "current_setting('pgbr.target')"


def assert_refresh_scrubs(site: Site) -> None:
    completed(site.refresh())
    assert site.sql("SELECT DISTINCT email FROM people", role=servers.APP) == [("nobody",)]


def test_savepoints_work(site: Site) -> None:
    script = f"BEGIN; {UPDATE} SAVEPOINT a; DELETE FROM people; ROLLBACK TO SAVEPOINT a; rollback work to a;"
    with pytest.raises(InvalidValue, match="never committed"):
        site.edit(refresh_sql=script)
    site.edit(refresh_sql=f"{script} COMMIT")
    assert_refresh_scrubs(site)


def test_a_guard_can_read_the_targets_name(site: Site) -> None:
    script = "DO $$ BEGIN IF {} <> 'staging' THEN RAISE 'wrong database'; END IF; END $$;" + UPDATE
    site.edit(refresh_sql=script.format("current_database()"))
    assert SETTING in str(site.refresh().error)
    site.edit(refresh_sql=script.format(SETTING))
    assert_refresh_scrubs(site)


def test_a_guard_that_skips_the_scrub_stops_the_refresh(site: Site) -> None:
    site.edit(refresh_sql="DELETE FROM people WHERE CURRENT_CATALOG = 'staging'")
    assert SETTING in " ".join(rules.warnings(site.schedule))
    assert SETTING in str(site.refresh().error)
    assert site.sql("SELECT email FROM people") == [("tester",)]
    site.edit(accept=["scrub-skipped"])
    completed(site.refresh())
    assert ("secret1",) in site.sql("SELECT email FROM people")


def test_a_guard_against_another_database_is_no_risk(site: Site) -> None:
    site.edit(refresh_sql=f"DO $$ BEGIN ASSERT current_database() <> 'shop'; END $$; {UPDATE}")
    assert_refresh_scrubs(site)


def test_generated_statements_run_in_a_do_block(site: Site) -> None:
    query = f"SELECT $q${UPDATE}$q$"
    with pytest.raises(InvalidValue, match=r"gexec.*DO \$\$") as refusal:
        site.edit(refresh_sql=f"{query} \\gexec")
    example = str(refusal.value).rpartition(": ")[2]
    site.edit(refresh_sql=example.replace("SELECT …", query))
    assert_refresh_scrubs(site)


def test_a_table_that_needs_an_untrusted_extension_has_two_remedies(site: Site) -> None:
    site.sql("CREATE EXTENSION earthdistance CASCADE; CREATE TABLE places (at earth)", "shop")
    try:
        error = str(site.refresh().error)
        for text in ("earthdistance", "places", "superuser in the target's URL", "schedule's backups"):
            assert text in error
        assert "empty database" not in error
        site.edit(flags={"exclude_tables": ["places"]})
        assert_refresh_scrubs(site)
        site.edit(flags={}, refresh_strict=False, refresh_target=site.register("staging", servers.SUPERUSER))
        assert_refresh_scrubs(site)
        assert site.sql("TABLE places", role=servers.APP) == []
    finally:
        site.sql("DROP TABLE places; DROP EXTENSION cube CASCADE", "shop")


@pytest.mark.parametrize(
    "use",
    [
        "ASSERT current_database() <> 'shop'",
        "EXECUTE format('COMMENT ON DATABASE %I IS NULL', current_database())",
    ],
    ids=["guard", "argument"],
)
def test_the_targets_name_as_a_value_is_no_risk(site: Site, use: str) -> None:
    site.edit(refresh_sql=f"DO $$ BEGIN {use}; END $$; UPDATE crm.notes SET body = 'staging'; {UPDATE}")
    assert_refresh_scrubs(site)
