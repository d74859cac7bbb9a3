from django.db import migrations, models

# From which storage they came was not kept.
ADOPTED = """
UPDATE backup_jobs SET hearsay = true WHERE id IN (SELECT job_id FROM job_timeline WHERE event = 'adopted')
"""
# Until their beginning is on record, each look into one has to read all of it.
SEALED = "UPDATE backup_copies SET verify_wanted = true WHERE state = 'good' AND storage_key LIKE '%.age'"


class Migration(migrations.Migration):
    dependencies = [("jobs", "0024_drills")]

    operations = [
        migrations.AddField(
            model_name="backupjob",
            name="head_sha256",
            field=models.CharField(
                help_text="How a sealed copy began that was whole; goes before the manifest.",
                max_length=64,
                null=True,
            ),
        ),
        migrations.AddField(
            model_name="backupjob",
            name="hearsay",
            field=models.BooleanField(
                db_default=False,
                default=False,
                help_text="Its manifest was adopted from a storage of an account, which may have written it.",
            ),
        ),
        migrations.RunSQL([ADOPTED, SEALED], migrations.RunSQL.noop),
    ]
