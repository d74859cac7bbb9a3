"""Dropping the data that a job keeps, after its database was renamed."""

import pytest
from psycopg import sql

from tests.jobs.restore.conftest import databases
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders
from tests.servers import RESTORER

pytestmark = pytest.mark.slow


def rename(live, name):
    new = live.restores.name("renamed")
    live.restores.made.append((live.server, new))
    statement = sql.SQL("ALTER DATABASE {} RENAME TO {}")
    live.server.execute(statement.format(sql.Identifier(name), sql.Identifier(new)))
    return new


def test_kept_rows_are_dropped_in_the_database_of_the_edited_url(make_live):
    live = make_live()
    row = live.restore("--table=items")
    live.name = rename(live, live.name)
    edited = live.command("edit_database", live.database.name, f"--url={live.server.url(live.name)}")
    assert edited.code == 0, edited.err

    said = live.command("undo_restore", str(row.id), "--drop", "--yes")

    assert "Dropped" in said.out
    assert live.undo_tables() == []


def test_drop_says_that_it_did_not_find_the_kept_rows(make_live):
    live = make_live()
    row = live.restore("--table=items")
    live.name = rename(live, live.name)

    said = live.command("undo_restore", str(row.id), "--drop", "--yes")

    assert f'Nothing was dropped, because "{row.kept_name}" was not found' in said.out
    live.run(f'DROP SCHEMA "{row.kept_name}" CASCADE')
    assert live.undo_tables() == []
    row.refresh_from_db()
    assert row.kept_name is None
    assert row.warnings == [said.out.strip()]


def test_drop_page_says_that_it_did_not_find_the_previous_database(make_live, client):
    live = make_live()
    live.database = live.restores.at(live.server, live.name, RESTORER)
    row = live.restore("--mode=replace")
    renamed = rename(live, row.kept_name)
    client.force_login(row.user)

    page = client.post(f"/admin/jobs/restorejob/{row.pk}/drop/", {"word": row.kept_name}, follow=True)

    (message,) = page.context["messages"]
    assert "Nothing was dropped" in str(message)
    assert renamed in databases(live.server)
