"""Tables and columns that the source gains after the refresh SQL was saved."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from schedules.models import Schedule
from tests import servers
from tests.jobs.restore.conftest import completed
from tests.schedules.refresh.conftest import SCRUB, Site

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

PHONE = "ALTER TABLE people ADD phone text DEFAULT 'secret';"
LEADS = """CREATE TABLE crm."New leads" AS SELECT 'secret' AS email;"""
PARTITION = "CREATE TABLE visits_next PARTITION OF visits FOR VALUES FROM (1000) TO (2000);"
HAS_PHONE = "SELECT 1 FROM pg_attribute WHERE attname = 'phone'"


@pytest.fixture(autouse=True)
def reset_source(site: Site) -> Iterator[None]:
    yield
    site.sql("ALTER TABLE people DROP IF EXISTS phone", "shop")
    site.sql('DROP TABLE IF EXISTS crm."New leads", visits_next', "shop")


def test_they_are_named_until_the_sql_names_them(site: Site) -> None:
    site.edit(refresh_strict=False)
    assert "SQL was saved" not in str(completed(site.refresh()).warnings)
    site.sql(PHONE + LEADS + PARTITION, "shop")
    named = 'saved: table crm."New leads" and column public.people.phone.'

    assert str(completed(site.refresh()).warnings).count(named) == 1
    site.edit(name="renamed")
    assert named in str(completed(site.refresh()).warnings)

    site.edit(refresh_sql=f"{SCRUB}-- Reviewed.")
    assert named in str(completed(site.refresh()).warnings)
    site.edit(refresh_sql=f"{SCRUB}-- people.phone")
    assert 'saved: table crm."New leads".' in str(completed(site.refresh()).warnings)
    site.edit(refresh_sql=f'{SCRUB}-- people.phone, crm."New leads"')
    assert "SQL was saved" not in str(completed(site.refresh()).warnings)


def test_they_fail_the_refresh_and_a_change_accepts_only_what_its_author_knew(site: Site) -> None:
    completed(site.refresh())
    script = f'{SCRUB}TRUNCATE crm."New leads";'
    site.edit(refresh_sql=script)
    site.sql(PHONE + LEADS, "shop")

    assert "saved: column public.people.phone." in str(site.refresh().error)
    assert site.sql(HAS_PHONE) == []

    site.edit(refresh_sql=f"{script}UPDATE people SET phone = NULL")
    completed(site.refresh())
    assert site.sql("SELECT DISTINCT phone FROM people", role=servers.APP) == [(None,)]


def test_a_schedule_without_a_record_is_compared_with_its_last_refresh(site: Site) -> None:
    site.edit(refresh_sql=f"{SCRUB}DROP TABLE visits; ALTER TABLE crm.notes DROP body")
    completed(site.refresh())
    Schedule.objects.update(refresh_columns=None)
    site.sql(PHONE, "shop")
    assert "saved: column public.people.phone." in str(site.refresh().error)


def test_a_column_that_is_added_after_a_failed_first_refresh_is_new(site: Site) -> None:
    site.edit(refresh_sql=f"{SCRUB}SELECT 1 / 0")
    assert "division by zero" in str(site.refresh().error)
    site.edit(refresh_sql=SCRUB)
    site.sql(PHONE, "shop")

    assert "saved: column public.people.phone." in str(site.refresh().error)


def test_a_statement_that_only_reads_a_table_accepts_nothing_in_it(site: Site) -> None:
    completed(site.refresh())
    site.sql(PHONE + LEADS, "shop")
    reads = 'EXISTS (SELECT phone FROM people, crm."New leads")'
    site.edit(refresh_sql=f"{SCRUB}UPDATE crm.notes SET body = 'phone' WHERE {reads}")

    assert 'saved: table crm."New leads" and column public.people.phone.' in str(site.refresh().error)


def test_new_partition_is_named_if_the_sql_scrubs_the_others_one_by_one(site: Site) -> None:
    ((sibling,),) = site.sql("SELECT min(relid::text) FROM pg_partition_tree('visits') WHERE isleaf", "shop")
    script = SCRUB.replace("visits", sibling)
    site.edit(refresh_sql=script)
    completed(site.refresh())
    site.sql(PARTITION, "shop")
    assert "saved: table public.visits_next." in str(site.refresh().error)

    site.edit(refresh_sql=f"{script}TRUNCATE visits_next")
    completed(site.refresh())


def test_first_large_objects_are_new(site: Site) -> None:
    site.sql("SELECT lo_unlink(4711)", "shop")
    try:
        completed(site.refresh())
    finally:
        site.sql("SELECT lo_from_bytea(4711, 'picture')", "shop")
    assert "saved: table pg_catalog.pg_largeobject." in str(site.refresh().error)
    site.edit(refresh_sql=f"{SCRUB}-- pg_largeobject has only product images.")
    completed(site.refresh())
