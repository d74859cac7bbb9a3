"""The features, each with its measured steps. Each starts with a database as its shape has created it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime

from bench.shapes.trial import Trial, require
from jobs.models import BackupJob, PitrServer, RecoveryPoint
from jobs.pitr.transactions import search as transaction_search
from jobs.pitr.transactions.summary import TransactionId
from schedules.refresh.enqueue import enqueue_due_refreshes

COPY = "shape_copy"


@dataclass(frozen=True)
class Mistake:
    """The period of some transactions, and the options of a repair that select them."""

    server: PitrServer
    since: str
    until: str
    options: list[str]


def backup(trial: Trial) -> None:
    with trial.step("backup"):
        job = trial.job("backup", trial.name)
    rows = BackupJob.objects.get(id=job["id"]).manifest_dict["fingerprint"]
    require(bool(rows), "the backup has no fingerprint")
    with trial.step("verify and browse"):
        trial.command("backups", "verify", job["id"])
        trial.page(f"/admin/jobs/backupjob/{job['id']}/contents/")
        trial.page(f"/admin/jobs/backupjob/{job['id']}/restore/")
        trial.page(f"/admin/jobs/database/{trial.place.database.pk}/overview/")
        trial.page("/admin/")
    trial.execute(trial.layout.delete)
    with trial.step("compare backups"):
        trial.api(f"/databases/{trial.name}/backups", label="after the mistake")
        trial.view_newest_job()
        _open_guide(trial, "rows")


def drill(trial: Trial) -> None:
    backup_id = _back_up(trial)
    with trial.step("drill"):
        trial.job("backups", "drill", backup_id)
        proof = trial.api(f"/backups/{backup_id}")["proof"]
    require(proof == "proven", f"the drill's result is {proof}")


def restore(trial: Trial) -> None:
    backup_id = _back_up(trial)
    original = trial.rows()
    with trial.step("restore as new"):
        trial.job("restore", backup_id, "--into", trial.name, "--as", COPY)
    trial.require_rows(original, COPY)
    trial.execute(trial.layout.update)
    damaged = trial.rows()
    with trial.step("replace"):
        trial.api("/restores", backup=backup_id, into=trial.name, mode="replace", confirm=trial.name)
        job = trial.view_newest_job()
    trial.require_rows(original)
    with trial.step("undo a replace"):
        trial.page(f"/admin/jobs/restorejob/{job['id']}/undo/")
        trial.command("undo", job["id"], "--yes")
    trial.require_rows(damaged)
    table = trial.layout.tables[-1]
    with trial.step("restore one table"):
        trial.job("restore", backup_id, "--into", trial.name, "--table", table, "--mode", "existing", "--yes")
    restored = {key: checksum for key, checksum in original.items() if key[0] == table}
    trial.require_rows(damaged | restored)


def refresh(trial: Trial) -> None:
    scrub = f"UPDATE {trial.layout.tables[0]} SET name = 'scrubbed';"
    script = trial.place.scratch / "scrub.sql"
    script.write_text(scrub)
    staging = f"{trial.name}_staging"
    trial.place.with_database(staging, lambda _: 0, trial.meter.proxy.port)
    trial.execute([each for each in trial.layout.create if not each.startswith("CREATE ROLE")], staging)
    # The schedule must not start a backup or a drill during a later step.
    options = [f"--database={trial.name}", "--cron=0 0 29 2 *", "--drill-days=0", f"--refresh={staging}"]
    trial.set_up("add_schedule", staging, *options, f"--refresh-sql={script}", "--yes")
    with trial.step("backup and refresh"):
        trial.command("schedule", "run", staging)
        enqueue_due_refreshes()  # A worker would look only every 15 seconds.
        trial.view_newest_job()
    trial.require_rows(trial.rows(after=[scrub]), staging)


def migration(trial: Trial) -> None:
    with trial.step("migration"):
        trial.job("database", "migrate", "--from", trial.name, "--to", trial.name, "--as", COPY)
    trial.require_rows(trial.rows(), COPY)


def recovery(trial: Trial) -> None:
    original = trial.rows()
    with trial.step("base backup"):
        _protect(trial)
        trial.view_newest_job()
    moment = _now(trial)
    trial.execute(trial.layout.delete)
    trial.settle()
    with trial.step("recovery"):
        trial.job("recover", trial.name, "--at", moment, "--into", trial.name, "--as", COPY)
    trial.require_rows(original, COPY)


def revert(trial: Trial) -> None:
    """Find wrong updates and revert them. Merge later edits, skip a conflict and leave out a row."""
    table = trial.layout.tables[0]
    expected = trial.rows(after=trial.layout.edit)
    mistake = _make_mistake(trial, trial.layout.update)
    _search(trial, mistake)
    trial.execute([*trial.layout.edit, f"UPDATE {table} SET name = 'corrected' WHERE id = 1"])
    damaged = trial.rows()
    trial.settle()
    with trial.step("preview with merges"):
        preview = _preview(trial, *mistake.options)
    with trial.step("edit the selection"):
        trial.command("job", "rows", preview)
        trial.page(f"/admin/jobs/repair/{preview}/rows/")
        trial.page(f"/admin/jobs/repair/{preview}/rows/?transactions")
        row = trial.api(f"/repairs/{preview}/rows", limit=2)["rows"][1]
        edited = _preview(trial, "--apply", preview, "--leave-out", row["id"])
    with trial.step("apply with merges"):
        job = _apply(trial, edited, skip_conflicts=True)
    for key in ((table, 1), (row["table"], int(row["values"]["id"]))):
        expected[key] = damaged[key]
    trial.require_rows(expected)
    with trial.step("undo a repair"):
        trial.page(f"/admin/jobs/restorejob/{job}/undo/")
        trial.command("undo", job, "--yes")
    trial.require_rows(damaged)


def undelete(trial: Trial) -> None:
    original = trial.rows()
    _repair(trial, "deleted rows", *_make_mistake(trial, trial.layout.delete).options)
    trial.require_rows(original)


def period(trial: Trial) -> None:
    original = trial.rows()
    backup_id = _back_up(trial)
    trial.execute(trial.layout.update)
    _repair(trial, "a period", "--from", backup_id, "--until", "now", "--table", "*.*")
    trial.require_rows(original)


def missing(trial: Trial) -> None:
    original = trial.rows()
    backup_id = _back_up(trial)
    trial.execute(trial.layout.delete)
    _repair(trial, "rows from a backup", "--from", backup_id, "--table", "*.*")
    trial.require_rows(original)


def drop(trial: Trial) -> None:
    original = trial.rows()
    _protect(trial)
    trial.execute([f"DROP TABLE {', '.join(trial.layout.tables)}"])
    trial.settle()
    point = RecoveryPoint.objects.latest("stop_lsn")
    transaction = TransactionId(point.timeline, point.stop_lsn, point.xid or 0)
    _repair(trial, "a drop", "--transaction", str(transaction))
    trial.require_rows(original)


def _back_up(trial: Trial) -> str:
    _, row = trial.place.back_up(trial.place.folder)
    return str(row.id)


def _protect(trial: Trial) -> PitrServer:
    """Enable point-in-time recovery, and wait for the first base backup."""
    trial.set_up("enable_pitr", trial.name, "--no-drills", "--allow-unlimited-wal", "--upload-interval=1")
    trial.settle()
    return PitrServer.objects.get(enabled=True)


def _now(trial: Trial) -> str:
    with trial.connect() as connection:
        return str(connection.execute("SELECT clock_timestamp()::text").fetchall()[0][0])


def _open_guide(trial: Trial, situation: str) -> None:
    trial.page(f"/admin/jobs/restore/{trial.place.database.pk}/?what={situation}")


def _make_mistake(trial: Trial, transactions: list[str]) -> Mistake:
    """Run the transactions with point-in-time recovery, and wait until they are stored."""
    server = _protect(trial)
    since = _now(trial)
    trial.execute(transactions)
    until = _now(trial)
    bounds = datetime.fromisoformat(since), datetime.fromisoformat(until)
    query = transaction_search.Query(*bounds, min_rows=1, fold=True)
    options = []
    for run in transaction_search.list_transactions(server, query).runs:
        options.append("--transaction=" + ",".join(str(each.id) for each in run.transactions))
    return Mistake(server, since, until, options)


def _search(trial: Trial, mistake: Mistake) -> None:
    """Each search gets the period's end. Otherwise it would wait for the latest WAL."""
    bounds = {"since": mistake.since, "until": mistake.until}
    options = [f"--{name}={time}" for name, time in bounds.items()]
    with trial.step("list transactions"):
        trial.command("pitr", "transactions", trial.name, *options, "--only", "updated")
        trial.api(f"/pitr/servers/{trial.name}/transactions/search", fold=True, **bounds)
        trial.page(f"/admin/pitr/{mistake.server.pk}/transactions/", min_rows=1, **bounds)
        trial.page(f"/admin/pitr/{mistake.server.pk}/")
        _open_guide(trial, "rows")
    for step, criterion in (("search", "--search=wrong"), ("history", f"--table={trial.layout.tables[0]}")):
        with trial.step(step):
            job = trial.job("history", trial.name, *options, criterion)
            found = trial.api(f"/row-histories/{job['id']}?limit=200")["items"]
        require(len(found) == min(len(trial.layout.update), 200), "transactions are missing")


def _repair(trial: Trial, subject: str, *source: str) -> None:
    with trial.step(f"preview {subject}"):
        preview = _preview(trial, *source)
    with trial.step(f"apply {subject}"):
        _apply(trial, preview)


def _preview(trial: Trial, *options: str) -> str:
    job_id: str = trial.job("repair", trial.name, *options, "--preview")["id"]
    trial.api(f"/repairs/{job_id}/samples")
    return job_id


def _apply(trial: Trial, preview: str, **choices: bool) -> str:
    trial.api(f"/repairs/{preview}/apply", confirm=trial.name, **choices)
    return str(trial.view_newest_job()["id"])


FEATURES: dict[str, Callable[[Trial], None]] = {
    feature.__name__: feature
    for feature in (
        backup,
        drill,
        restore,
        refresh,
        migration,
        recovery,
        revert,
        undelete,
        period,
        missing,
        drop,
    )
}
