"""Which tests a newcomer does not wait for: `make test` leaves them out, `make test-slow` and CI run them."""

from __future__ import annotations

from pathlib import Path

HERE = Path(__file__).parent
SLOW = [
    "abuse/test_forged_json.py",  # every page for every column
    "abuse/test_hostile_stores.py",  # that hang and drip
    "abuse/test_roles.py",  # every role at every door
    "abuse/test_web_answers.py",  # every address, by everybody
    "abuse/test_web_forged.py",
    "abuse/test_web_markup.py",
    "abuse/test_web_rubbish.py",
    "abuse/test_web_sessions.py",
    "abuse/test_web_slipped_in.py",
    "abuse/test_web_strangers.py",
    "abuse/test_tools_children.py",  # each tool, each way
    "adopting/test_adopt.py",
    "adopting/test_own_database.py",  # put back to an older state
    "adopting/test_rebuild_drill.py",  # an instance that is lost, from its bucket on
    "commands/test_demo.py",  # the whole of it, twice
    "commands/test_job_results.py",
    "commands/test_run.py",
    "commands/test_wait.py",
    "copying/test_outage.py",
    "copying/test_workers.py",
    "dashboard/live/test_crowd.py",  # five hundred browsers
    "dashboard/live/test_slow_clients.py",
    "dashboard/live/test_web.py",
    "dashboard/test_logins.py",
    "deploy/test_install.py",  # a machine, from its first command to its last
    "deploy/test_container.py",
    "deploy/test_pgbouncer.py",
    "deploy/test_proxies.py",  # nginx and Caddy
    "drills/test_awkward.py",
    "drills/test_copies.py",
    "drills/test_drills.py",  # each on a server of its own
    "drills/test_gaps.py",
    "drills/test_killed.py",
    "drills/test_many.py",
    "drills/test_mishaps.py",
    "drills/test_missing_rows.py",
    "drills/test_sealed.py",
    "embedded",  # servers that crash, are made and upgraded
    "fuzz/test_scripts.py",  # each against psql
    "fuzz/test_uploads.py",
    "memory",
    "mishaps",  # killed, at once, full
    "notifying/test_workers.py",
    "pgtools/fingerprint/test_reading.py",
    "processors/test_bad_input.py",
    "processors/test_bad_storages.py",
    "processors/test_held_fifty_times.py",
    "processors/test_flags.py",  # every option of five majors
    "processors/test_restorable.py",
    "processors/test_streaming.py",
    "processors/test_witness.py",  # locked, cut off, on a standby
    "queue/test_beginnings.py",
    "queue/test_locked_rows.py",
    "queue/test_purge_many.py",  # 300,000 rows
    "restoring/test_advice.py",
    "restoring/test_again.py",  # cut off and taken up
    "restoring/test_awkward.py",
    "restoring/test_bad_input.py",
    "restoring/test_bad_targets.py",
    "restoring/test_cut_off.py",
    "restoring/test_encrypted_storage.py",
    "restoring/test_lock.py",
    "restoring/test_losses.py",
    "restoring/test_lost_commit.py",
    "restoring/test_matrix.py",
    "restoring/test_mode_matrix.py",
    "restoring/test_modes.py",
    "restoring/test_overtaken.py",
    "restoring/test_public.py",
    "restoring/test_sealed.py",
    "restoring/test_selection.py",
    "restoring/test_swap.py",
    "scale",  # 200,000 rows
    "schedules/retention",  # random histories, races
    "schedules/test_cron_year.py",
    "schedules/test_self_backup.py",
    "schedules/test_tick_workers.py",
    "schedules/test_watch.py",
    "storage/test_s3_outage.py",
    "storage/test_s3_upload.py",  # memory, cut uploads
    "table_restore",  # a database and several jobs for each test
    "upgrading",  # beside a worker of the first version
    "worker",  # killed, frozen, cut off
]
# These begin, so that no process is left alone with them at the end.
FIRST = [
    "scale", "worker/test_backup_faults.py", "worker/test_many_workers.py", "dashboard/live/test_crowd.py",
    "worker/test_restore_faults.py", "schedules/test_tick_workers.py", "memory", "restoring/test_matrix.py",
    "restoring/test_mode_matrix.py", "table_restore/test_every_table.py", "e2e/test_accessibility.py",
]  # fmt: skip
TOGETHER = ["scale"]  # what they share is made once, so one process runs them


def group(file: str) -> str:
    """Tests of one group run in one process of pytest-xdist: those of a file ("tests/scale/test_home.py")."""
    return next((each for each in TOGETHER if file.startswith(f"tests/{each}/")), file)


def turn(path: Path) -> int:
    return next((at for at, each in enumerate(FIRST) if path.is_relative_to(HERE / each)), len(FIRST))


def is_slow(path: Path) -> bool:
    return any(path.is_relative_to(HERE / each) for each in SLOW)
