"""The download of the rows that a repair skipped."""

import csv
import re

import pytest
from django.utils import timezone

from jobs.models import ActivityEvent, RepairChunk
from tests.jobs.repair.backups import narrow, recorded, repair, warned
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

NOTES = ["=1+1", "00123", "a;=b\n-c", "", None, "'quoted", "Größe", "MARCH1", "12345678901234567", "x" * 900]


@pytest.fixture
def taken(make_live):
    """A table in which all deleted rows but one have lost their unique code to other rows."""
    values = ", ".join(
        f"({n}, {n}, {'NULL' if note is None else f'$${note}$$'})" for n, note in enumerate(NOTES)
    )
    live = make_live(f"""CREATE TABLE items (id int PRIMARY KEY, code int UNIQUE, "=note" text);
        INSERT INTO items VALUES {values}, (50, 50, 'back')""")
    live.run("DELETE FROM items; INSERT INTO items SELECT n + 100, n FROM generate_series(0, 20) n")
    return live


def download(live, row, path):
    said = live.command("download_skipped_rows", str(row.id), f"--output={path}", "--force")
    assert said.code == 0, said.err
    with path.open(encoding="utf-8-sig", newline="") as file:
        return list(csv.DictReader(file))


def test_skipped_rows_keep_their_whole_values_as_text_until_they_expire(taken, tmp_path):
    preview, path = repair(taken, "--table=items", "--preview"), tmp_path / "rows.csv"
    for row in (preview, narrow(taken, preview), narrow(taken, preview, "--skip-conflicts")):
        lines = download(taken, row, path)
        cells = [line["'=note"] for line in lines]
        assert cells[:9] == [
            "'=1+1",
            "'00123",
            "a;'=b\n'-c",
            "'",
            "",
            "''quoted",
            "Größe",
            "'MARCH1",
            "'12345678901234567",
        ]
        assert [re.sub(r"(^|[;\n])'", r"\1", cell) if cell else None for cell in cells] == NOTES
        assert {line["pgbr_reason"] for line in lines} == {'another row has its value in "items_code_key"'}
        assert "MARCH1" not in recorded(row)
    assert ActivityEvent.objects.filter(action="download rows").count() == 3
    RepairChunk.objects.update(expires_at=timezone.now())
    assert "has no skipped rows" in taken.command("download_skipped_rows", str(preview.id)).err


@pytest.mark.parametrize(("limit", "value"), [("MAX_ROWS", 9), ("MAX_BYTES", 1000)])
def test_preview_says_if_there_are_too_many_rows_to_keep(taken, tmp_path, monkeypatch, limit, value):
    monkeypatch.setattr(f"jobs.repair.engine.explaining.skipped.{limit}", value)
    preview = repair(taken, "--table=items", "--preview")
    assert "The 10 rows with conflicts are too many to keep, so only 9" in warned(preview)
    assert len(download(taken, preview, tmp_path / "rows.csv")) == 9
