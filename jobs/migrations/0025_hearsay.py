from django.db import migrations, models

# Mark all imported backups as untrusted, because their source storage was not recorded.
ADOPTED = """
UPDATE backup_jobs SET hearsay = true WHERE id IN (SELECT job_id FROM job_timeline WHERE event = 'adopted')
"""
# Request verification of encrypted copies. Until its head digest is recorded, every inspection of one has to
# read the whole file.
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
