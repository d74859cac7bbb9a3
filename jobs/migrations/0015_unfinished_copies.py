"""Distinguish unfinished copies that may have written data from those that never started."""

from django.db import migrations, models

# Backfill copies that were attempted before this column existed.
BEGUN = """
UPDATE backup_copies
SET begun_at = created_at
WHERE state IN ('writing', 'failed') AND NOT is_first
  AND (claim_id IS NOT NULL OR attempts > 0 OR upload_token <> '')
"""


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0014_what_is_held"),
    ]

    operations = [
        migrations.AddField(
            model_name="backupcopy",
            name="begun_at",
            field=models.DateTimeField(
                help_text="Of a later copy: since when something may lie under its key.", null=True
            ),
        ),
        migrations.AddField(
            model_name="backupcopy",
            name="cleared_at",
            field=models.DateTimeField(
                help_text="Its objects are removed; a write that was on its way may still arrive.", null=True
            ),
        ),
        migrations.RunSQL(BEGUN, migrations.RunSQL.noop),
    ]
