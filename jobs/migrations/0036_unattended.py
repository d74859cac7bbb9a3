from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0035_exact_recovery"),
    ]

    operations = [
        migrations.AddField(
            model_name="backupjob",
            name="expired_at",
            field=models.DateTimeField(
                help_text="When the run was reduced to its record, because nothing of it is stored.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="backupjob",
            name="rerun_at",
            field=models.DateTimeField(
                help_text="When its schedule runs the failed backup again.", null=True
            ),
        ),
        migrations.AddField(
            model_name="backupjob",
            name="transient",
            field=models.BooleanField(
                db_default=False, default=False, help_text="It failed for a reason that is likely to pass."
            ),
        ),
        migrations.AddField(
            model_name="backupjob",
            name="was_offsite",
            field=models.BooleanField(
                db_default=False, default=False, help_text="A copy that has since been deleted was off-site."
            ),
        ),
        migrations.AddField(
            model_name="instance",
            name="history_since",
            field=models.DateTimeField(
                help_text="Before this time, retention deleted the records of backups with their files.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="restorejob",
            name="restore_seconds",
            field=models.FloatField(help_text="How long a drill took to restore the data.", null=True),
        ),
        migrations.AddField(
            model_name="storage",
            name="lost_at",
            field=models.DateTimeField(
                blank=True, editable=False, help_text="When the storage was declared lost.", null=True
            ),
        ),
        migrations.AddField(
            model_name="storage",
            name="marker",
            field=models.TextField(
                db_default="",
                default="",
                editable=False,
                help_text="The ID in its marker file, and the directory.",
            ),
        ),
        migrations.AddField(
            model_name="storage",
            name="seen_at",
            field=models.DateTimeField(
                blank=True,
                editable=False,
                help_text="When a worker last ran on the storage's host.",
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="storage",
            name="space",
            field=models.JSONField(blank=True, editable=False, null=True),
        ),
    ]
