from typing import Any

from django.db import migrations, models
from django.db.models.functions import Now

UNEXPIRED = models.Q(("expired_at", None))


def note_incomplete_history(apps: Any, _editor: Any) -> None:
    """Record that the history until now may lack runs, because they were deleted with their files."""
    # A job's timeline outlived its record.
    if any(apps.get_model("jobs", name).objects.exists() for name in ("BackupJob", "TimelineLine")):
        instances = apps.get_model("jobs", "Instance").objects
        instances.get_or_create(only=True)
        instances.filter(history_since=None).update(history_since=Now())


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0036_unattended"),
    ]

    operations = [
        migrations.AddIndex(
            model_name="backupjob",
            index=models.Index(condition=UNEXPIRED, fields=["-created_at"], name="backup_jobs_live"),
        ),
        migrations.AddIndex(
            model_name="backupjob",
            index=models.Index(
                condition=UNEXPIRED, fields=["user", "-created_at"], name="backup_jobs_live_user"
            ),
        ),
        migrations.AddIndex(
            model_name="backupjob",
            index=models.Index(
                condition=UNEXPIRED, fields=["database", "-completed_at"], name="backup_jobs_live_database"
            ),
        ),
        migrations.AddIndex(
            model_name="backupjob",
            index=models.Index(
                models.F("schedule_id"),
                models.OrderBy(models.F("completed_at"), descending=True),
                condition=UNEXPIRED & models.Q(completed_at__isnull=False, schedule_id__isnull=False),
                name="backup_jobs_live_ended",
            ),
        ),
        migrations.AddIndex(
            model_name="backupjob",
            index=models.Index(
                condition=UNEXPIRED & models.Q(schedule_id__isnull=False),
                fields=["schedule_id", "-created_at"],
                name="backup_jobs_live_schedule",
            ),
        ),
        # Dropping an index also blocks reads, so it comes after the slow steps.
        migrations.RemoveIndex(model_name="backupjob", name="backup_jobs_schedule_ended"),
        migrations.RunPython(note_incomplete_history, migrations.RunPython.noop),
    ]
