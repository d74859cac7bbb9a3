"""ON DELETE actions for the tables of 0032, whose foreign keys exist only once that migration has ended."""

from django.db import migrations

from jobs.migrations._foreign_keys import on_delete


class Migration(migrations.Migration):
    dependencies = [("jobs", "0032_point_in_time_recovery")]

    operations = [
        on_delete("pitr_servers", "database_id", "databases", "SET NULL"),
        on_delete("pitr_base_backups", "backup_id", "backup_jobs", "CASCADE"),
    ]
