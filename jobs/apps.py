from typing import Any

from django.apps import AppConfig
from django.db.backends.signals import connection_created
from django.db.models.signals import post_migrate


class JobsConfig(AppConfig):
    name = "jobs"
    verbose_name = "Backups and jobs"

    def ready(self) -> None:
        from jobs import moved, stores
        from jobs.queue.connections import set_up_session
        from pgbr import checks  # noqa: F401  # Importing it registers the system checks.

        def follow_settings(**_: Any) -> None:
            stores.follow_settings()
            moved.settle_if_restored()

        connection_created.connect(set_up_session)
        post_migrate.connect(follow_settings, sender=self, weak=False)
