"""What a row tells while its tool runs."""

from __future__ import annotations

from jobs.models import BackupJob
from jobs.processors.progress_writer import RECENT_LINES, LogTail
from tests.backup.conftest import NOISE_BYTES, Backups, Source
from tests.waiting import until


def test_the_last_lines_are_there_while_the_tool_runs_and_all_of_them_afterwards(
    backups: Backups, noise: Source
) -> None:
    database = backups.register(noise.url, bandwidth_limit=NOISE_BYTES // 3)
    job_id = backups.order(database, {"compress": "none"})
    thread = backups.start()

    def told() -> str:
        row = BackupJob.objects.filter(id=job_id, status="running").first()
        return row.log if row and "dumping contents of table" in row.log else ""

    so_far = until(told, "the log has the tool's lines") or ""
    thread.join(60)
    row = BackupJob.objects.get(id=job_id)
    assert row.status == "completed"
    assert so_far.splitlines()[-1] in row.log
    assert len(so_far.splitlines()) <= RECENT_LINES


def test_only_so_many_lines_are_kept() -> None:
    heard = LogTail()
    for number in range(RECENT_LINES + 5):
        heard.add(f"line {number}")
    lines = heard.text().splitlines()
    assert (len(lines), lines[0]) == (RECENT_LINES, "line 5")
