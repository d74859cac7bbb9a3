"""The maintenance tasks that every worker runs."""

from __future__ import annotations

from django.conf import settings

from dashboard import idempotency
from dashboard.accounts import sessions
from dashboard.health import notifying
from jobs.catalog import (
    copies,
    deletion,
    disk_space,
    expiry,
    hosts,
    storage_rules,
    storages,
    trash,
    usage,
    verify,
)
from jobs.catalog.copier import task as copier
from jobs.catalog.sweep import recheck
from jobs.catalog.sweep import task as sweep
from jobs.catalog.uploads import store as uploads
from jobs.history import wipe
from jobs.notifications import outbox
from jobs.pitr import retention as wal_retention
from jobs.pitr.copies import second_copy
from jobs.pitr.setup import connection_changes, other_hosts, teardown
from jobs.queue import purge, reap
from jobs.repair.previews import stored as previews
from jobs.runtime import scratch
from jobs.undo import hazards, reconcile
from jobs.undo import operations as undo
from jobs.worker import registry
from jobs.worker.upkeep import Task
from schedules import auto_discovery, drills, pings, pitr_schedules, tick
from schedules import copies as schedule_copies
from schedules.clones import steps as clones
from schedules.locks import task as locks
from schedules.prune import task as prune
from schedules.refresh import enqueue as refreshes

HEARTBEAT = settings.HEARTBEAT_SECONDS

TASKS = [
    Task(reap.reap_stale, "fast", HEARTBEAT),
    Task(tick.tick, "fast", settings.TICK_SECONDS),
    Task(storages.sync_from_settings, "slow", 3600.0),
    Task(hosts.record_sightings, "slow", 60.0),
    Task(storage_rules.remove_abandoned, "slow", 4 * HEARTBEAT),
    Task(purge.purge_finished, "slow", 3600.0),
    Task(copies.sweep_unfinished, "slow", 60.0),
    Task(undo.drop_expired, "slow", 3600.0),
    Task(reconcile.reconcile_finished_jobs, "slow", 300.0),
    Task(reconcile.reconcile_interrupted_undos, "slow", 60.0),
    Task(schedule_copies.plan_missing_copies, "planning", 30.0),
    Task(scratch.sweep_orphans, "slow", 60.0),
    Task(uploads.purge_expired, "slow", 300.0),
    Task(previews.purge_expired, "slow", 300.0),
    Task(deletion.delete_due, "slow", 60.0),
    Task(expiry.trash_expired, "slow", 300.0),
    Task(trash.delete_expired, "slow", 300.0),
    Task(wipe.delete_wiped_storages, "slow", 300.0),
    Task(prune.prune_due, "slow", 60.0),
    Task(wal_retention.prune_due, "slow", 60.0),
    Task(drills.enqueue_due_drills, "planning", 60.0),
    Task(refreshes.enqueue_due_refreshes, "planning", 15.0),
    Task(clones.start_due_previews, "planning", 15.0),
    Task(clones.remove_expired, "slow", 300.0),
    Task(pitr_schedules.fire_due, "fast", 60.0),
    Task(connection_changes.reconnect_orphans, "slow", 300.0),
    Task(registry.report_host_facts, "disks", 30.0),
    Task(disk_space.record_space, "disks", 60.0),
    Task(registry.purge_dead, "slow", 4 * HEARTBEAT),
    Task(sessions.purge_expired, "slow", 3600.0),
    Task(idempotency.purge_expired, "slow", 3600.0),
    Task(pings.purge_old_pings, "slow", 3600.0),
    Task(tick.repair_next_runs, "planning", 600.0),
    Task(usage.sample_usage, "slow", 600.0),
    Task(sweep.sweep_due, "sweeps", 300.0),
    Task(teardown.finish_teardowns, "slow", 60.0),
    Task(other_hosts.check_due, "slow", 30.0),
    Task(verify.verify_due, "verify", 30.0),
    Task(locks.check_due, "locks", 60.0),
    Task(copier.copy_due, "copies", 15.0),
    Task(second_copy.copy_due, "wal copies", 15.0),
    Task(pings.collect_pings, "pings", 5.0),
    Task(pings.send_due_pings, "pings", 5.0),
    Task(notifying.collect_job_events, "pings", 5.0),
    Task(notifying.collect_problems, "pings", 2 * HEARTBEAT),
    Task(outbox.send_due, "pings", 5.0),
    Task(outbox.purge_old, "slow", 3600.0),
    Task(auto_discovery.scan_due_servers, "watch", 300.0),
    Task(hazards.check_due, "watch", 60.0),
    Task(recheck.recheck_due, "watch", 2 * HEARTBEAT),
]
