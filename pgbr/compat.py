"""Old import paths of released names.

Programs, settings files and Gunicorn configurations that use an old path keep working. pgbr itself uses only
the new paths. When a released name moves, add it to `MOVED`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

# Old dotted path -> current dotted path.
MOVED = {
    "dashboard.fallback_notifier.start_watching": "dashboard.server.fallback_notifier.start_watching",
    "dashboard.fallback_notifier.stop_watching": "dashboard.server.fallback_notifier.stop_watching",
    "dashboard.hub.end_streams": "dashboard.events.hub.end_streams",
    "dashboard.hub.serve": "dashboard.events.hub.start_hub",
    "dashboard.live.LiveSeen": "dashboard.events.middleware.EventTokenMiddleware",
    "dashboard.lookout.end": "dashboard.server.fallback_notifier.stop_watching",
    "dashboard.lookout.serve": "dashboard.server.fallback_notifier.start_watching",
    "dashboard.memory.keep": "dashboard.server.memory.freeze_heap",
    "dashboard.middleware.ClientAddress": "dashboard.middleware.ClientAddressMiddleware",
    "dashboard.middleware.ContentSecurityPolicy": "dashboard.middleware.ContentSecurityPolicyMiddleware",
    "dashboard.middleware.CookiesOfOurs": "dashboard.middleware.SessionCookieMiddleware",
    "dashboard.middleware.NothingKept": "dashboard.middleware.NoStoreMiddleware",
    "dashboard.middleware.RecordsAddress": "dashboard.middleware.AuditAddressMiddleware",
    "dashboard.no_files.NoFiles": "dashboard.middleware.RejectFilesHandler",
    "dashboard.people.guard.RoleGuard": "dashboard.accounts.permissions.RoleMiddleware",
    "dashboard.people.sessions.forget_old": "dashboard.accounts.sessions.purge_expired",
    "dashboard.people.throttle.Handler": "dashboard.accounts.throttle.ThrottleHandler",
    "dashboard.people.throttle.client_address": "dashboard.accounts.throttle.client_address",
    "dashboard.people.throttle.locked_out": "dashboard.accounts.throttle.lockout_response",
    "dashboard.people.throttle.name_to_keep": "dashboard.accounts.throttle.username_to_record",
    "dashboard.site.PgbrAdminSite": "dashboard.pages.site.PgbrAdminSite",
    "dashboard.views.errors.handle_bad_request": "dashboard.pages.errors.handle_bad_request",
    "dashboard.views.errors.handle_not_found": "dashboard.pages.errors.handle_not_found",
    "dashboard.views.errors.handle_server_error": "dashboard.pages.errors.handle_server_error",
    "dashboard.web_worker.Worker": "dashboard.server.worker.Worker",
    "dashboard.zones.ViewerZone": "dashboard.middleware.TimeZoneMiddleware",
    "jobs.alarm.troubles.unseen": "jobs.health.problems.alarm_problems",
    "jobs.copying.copy_due": "jobs.catalog.copier.task.copy_due",
    "jobs.crypto.fernet.CannotDecrypt": "pgbr.crypto.fernet.CannotDecrypt",
    "jobs.databases.check": "jobs.databases.registration.check_connection",
    "jobs.databases.register": "jobs.databases.registration.register",
    "jobs.databases.session": "jobs.databases.registration.interactive_session",
    "jobs.databases.set_connection": "jobs.databases.conninfo.set_connection",
    "jobs.deleting.retry": "jobs.catalog.deletion.delete_due",
    "jobs.doctor.finding.Finding": "jobs.health.doctor.finding.check_result",
    "jobs.doctor.finding.Level": "jobs.restore.preflight.finding.Level",
    "jobs.doctor.finding.broken": "jobs.health.doctor.finding.failed",
    "jobs.doctor.finding.doubtful": "jobs.health.doctor.finding.warning",
    "jobs.doctor.finding.well": "jobs.health.doctor.finding.ok",
    "jobs.drill.processor.RestoresProcessor": "jobs.runtime.interface.KindProcessor",
    "jobs.health.pitr.pitr_problems": "jobs.health.pitr_detectors.pitr_problems",
    "jobs.health.pitr.server_problems": "jobs.health.pitr_detectors.server_problems",
    "jobs.host.scratch.sweep_orphans": "jobs.runtime.scratch.sweep_orphans",
    "jobs.notifying.facts.Facts": "jobs.notifications.message.Message",
    "jobs.notifying.outbox.collect": "jobs.notifications.outbox.collect_job_events",
    "jobs.notifying.outbox.forget_old": "jobs.notifications.outbox.purge_old",
    "jobs.notifying.outbox.send_due": "jobs.notifications.outbox.send_due",
    "jobs.notifying.outbox.watch": "jobs.notifications.outbox.collect_problems",
    "jobs.notifying.troubles.Trouble": "jobs.notifications.problems.Alert",
    "jobs.notifying.troubles.storages": "jobs.health.problems.storage_problems",
    "jobs.notifying.troubles.workers": "jobs.health.problems.worker_problems",
    "jobs.pgtools.errors.InvalidConninfo": "pgbr.postgres.client.errors.InvalidConninfo",
    "jobs.pgtools.errors.InvalidFlags": "pgbr.postgres.client.errors.InvalidFlags",
    "jobs.pgtools.errors.PgToolsError": "pgbr.postgres.client.errors.PgToolsError",
    "jobs.pgtools.flags.DumpFlags": "pgbr.postgres.dump.flags.DumpFlags",
    "jobs.pgtools.restore_flags.RestoreFlags": "pgbr.postgres.restore.flags.RestoreFlags",
    "jobs.pitr.connection_changes.reconnect_orphans": "jobs.pitr.setup.connection_changes.reconnect_orphans",
    "jobs.pitr.recovery.drill_processor.PitrRestoresProcessor": "jobs.runtime.interface.KindProcessor",
    "jobs.pitr.second_copy.copy_due": "jobs.pitr.copies.second_copy.copy_due",
    "jobs.pitr.teardown.finish_teardowns": "jobs.pitr.setup.teardown.finish_teardowns",
    "jobs.processors.backup.BackupProcessor": "jobs.backup.processor.BackupProcessor",
    "jobs.processors.base.FailedAtTarget": "jobs.runtime.interface.FailedAtTarget",
    "jobs.processors.base.HandBack": "jobs.runtime.interface.HandBack",
    "jobs.processors.base.JobFailed": "jobs.runtime.interface.JobFailed",
    "jobs.processors.base.KindProcessor": "jobs.runtime.interface.KindProcessor",
    "jobs.processors.base.Outcome": "jobs.runtime.interface.Outcome",
    "jobs.processors.base.Processor": "jobs.runtime.interface.Processor",
    "jobs.processors.base.VerdictUnknown": "jobs.runtime.interface.VerdictUnknown",
    "jobs.processors.base.is_pitr": "jobs.kinds.is_pitr",
    "jobs.processors.base.job_directory": "jobs.runtime.interface.job_directory",
    "jobs.processors.base.processor_for": "jobs.runtime.interface.processor_for",
    "jobs.processors.control.Control": "jobs.runtime.control.JobControl",
    "jobs.processors.copies.sweep_unfinished": "jobs.catalog.copies.sweep_unfinished",
    "jobs.processors.migration.MigrationProcessor": "jobs.migrate.processor.MigrationProcessor",
    "jobs.processors.restores.RestoresProcessor": "jobs.runtime.interface.KindProcessor",
    "jobs.queue.rows.Job": "jobs.queue.job.Job",
    "jobs.repair.stored.purge_expired": "jobs.repair.previews.stored.purge_expired",
    "jobs.rerunning.Unconfirmed": "jobs.history.rerun.Unconfirmed",
    "jobs.rerunning.rerun_job": "jobs.history.rerun.rerun_job",
    "jobs.restore.reconcile.reconcile_finished_jobs": "jobs.undo.reconcile.reconcile_finished_jobs",
    "jobs.restore.reconcile.reconcile_interrupted_undos": "jobs.undo.reconcile.reconcile_interrupted_undos",
    "jobs.restore.undo.drop_expired": "jobs.undo.operations.drop_expired",
    "jobs.restoring.Check": "jobs.restore.check.CheckResult",
    "jobs.restoring.MigrationOrder": "jobs.migrate.enqueue.MigrationOrder",
    "jobs.restoring.RestoreOrder": "jobs.restore.enqueue.RestoreOrder",
    "jobs.restoring.check_migration": "jobs.migrate.check.check_migration",
    "jobs.restoring.check_restore": "jobs.restore.check.check_restore",
    "jobs.restoring.contents_of": "jobs.restore.check.read_contents",
    "jobs.restoring.drop_kept": "jobs.undo.operations.drop_previous",
    "jobs.restoring.enqueue_drill": "jobs.drill.enqueue.enqueue_drill",
    "jobs.restoring.enqueue_migration": "jobs.migrate.enqueue.enqueue_migration",
    "jobs.restoring.enqueue_restore": "jobs.restore.enqueue.enqueue_restore",
    "jobs.restoring.forget": "jobs.undo.operations.delete_job",
    "jobs.restoring.keeping.drop_expired": "jobs.undo.operations.drop_expired",
    "jobs.restoring.kept": "jobs.undo.operations.list_previous_databases",
    "jobs.restoring.order_drill": "jobs.drill.enqueue.request_drill",
    "jobs.restoring.redo": "jobs.undo.operations.redo",
    "jobs.restoring.rerun_drill": "jobs.drill.enqueue.rerun_drill",
    "jobs.restoring.rerun_migration": "jobs.migrate.enqueue.rerun_migration",
    "jobs.restoring.rerun_restore": "jobs.restore.enqueue.rerun_restore",
    "jobs.restoring.settling.settle_kept": "jobs.undo.reconcile.reconcile_interrupted_undos",
    "jobs.restoring.settling.settle_unsettled": "jobs.undo.reconcile.reconcile_finished_jobs",
    "jobs.restoring.suggested_mode": "jobs.restore.check.suggested_mode",
    "jobs.restoring.under_way": "jobs.drill.enqueue.unfinished_drill",
    "jobs.restoring.undo": "jobs.undo.operations.undo",
    "jobs.restoring.unprovable": "jobs.drill.enqueue.drill_blocker",
    "jobs.scratch.sweep_orphans": "jobs.runtime.scratch.sweep_orphans",
    "jobs.storage.base.StoreError": "pgbr.storage.base.StoreError",
    "jobs.storage.s3.client.warm_up": "pgbr.storage.s3.client.warm_up",
    "jobs.storage.s3_client.warm_up": "pgbr.storage.s3.client.warm_up",
    "jobs.stores.follow_settings": "jobs.catalog.storages.sync_from_settings",
    "jobs.sweeping.sweep_due": "jobs.catalog.sweep.task.sweep_due",
    "jobs.trash.empty_due": "jobs.catalog.trash.delete_expired",
    "jobs.uploads.sweep": "jobs.catalog.uploads.store.purge_expired",
    "jobs.usage.sample": "jobs.catalog.usage.sample_usage",
    "jobs.verifying.troubles.damaged": "jobs.health.problems.detect_corrupt_copies",
    "jobs.verifying.verify_due": "jobs.catalog.verify.verify_due",
    "jobs.wiping.drop_emptied": "jobs.history.wipe.delete_wiped_storages",
    "jobs.worker.facts.tell": "jobs.worker.registry.report_host_facts",
    "jobs.worker.registry.forget_dead": "jobs.worker.registry.purge_dead",
    "pgbr.allocator.few_arenas": "pgbr.allocator.limit_malloc_arenas",
    "pgbr.embedded.ensure": "pgbr.embedded.server.ensure",
    "pgbr.serving.allow_open_files": "pgbr.web_sizing.raise_file_limit",
    "pgbr.serving.connections": "pgbr.web_sizing.connections",
    "pgbr.serving.threads": "pgbr.web_sizing.threads",
    "schedules.ahead.set_right": "schedules.tick.repair_next_runs",
    "schedules.copies.plan_missing": "schedules.copies.plan_missing_copies",
    "schedules.doctor.examine": "schedules.doctor.check_schedules",
    "schedules.doctor.own_database": "schedules.doctor.check_self_backup",
    "schedules.drills.order_due": "schedules.drills.enqueue_due_drills",
    "schedules.pings.collect": "schedules.pings.collect_pings",
    "schedules.pings.forget_old": "schedules.pings.purge_old_pings",
    "schedules.pings.send_due": "schedules.pings.send_due_pings",
    "schedules.pitr.fire_due": "schedules.pitr_schedules.fire_due",
    "schedules.plans.Plan": "schedules.spec.Plan",
    "schedules.prune.prune_due": "schedules.prune.task.prune_due",
    "schedules.skips.forget_old": "schedules.tick.purge_old_skips",
    "schedules.troubles.troubles": "schedules.problems.detect_problems",
    "schedules.watch.choices": "schedules.auto_discovery.template_choices",
    "schedules.watch.watch_due": "schedules.auto_discovery.scan_due_servers",
}
MODULES = {path.rpartition(".")[0] for path in MOVED}


def _parent_packages(modules: set[str]) -> set[str]:
    packages = set()
    for name in modules:
        while "." in name:
            name = name.rpartition(".")[0]
            packages.add(name)
    return packages


PACKAGES = _parent_packages(MODULES)


def _add_old_names(module: ModuleType) -> None:
    """Make the module resolve its old names on first use, so that importing it loads nothing else."""

    def resolve(name: str) -> object:
        if (path := MOVED.get(f"{module.__name__}.{name}")) is None:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        home, _, current_name = path.rpartition(".")
        return getattr(import_module(home), current_name)

    vars(module)["__getattr__"] = resolve


class _Loader(SourceFileLoader):
    """An import loader for a module that still exists, which adds the names that moved out of it."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _add_old_names(module)


class _Finder:
    """An import finder for the old module paths in `MOVED`.

    A module that no longer exists is created with only its old names.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if "." not in name or name not in MODULES | PACKAGES:
            return None
        spec = PathFinder.find_spec(name, path)
        # After `git pull`, a removed package remains as a directory with only __pycache__. It has no origin.
        if spec is None or spec.origin is None:
            return ModuleSpec(name, self, is_package=name in PACKAGES)  # type: ignore[arg-type]
        spec.loader = _Loader(name, spec.origin)
        return spec

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        _add_old_names(module)
        paths = (path.rpartition(".") for path in MOVED)
        vars(module)["__all__"] = [name for home, _, name in paths if home == module.__name__]


def install() -> None:
    """Install the import hook that keeps old import paths working.

    Importing `pgbr` calls this, and each app imports `pgbr`.
    """
    sys.meta_path.insert(0, _Finder())
