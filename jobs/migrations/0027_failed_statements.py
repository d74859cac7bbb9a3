from django.db import migrations, models

# Earlier versions recorded the count only in the first warning, as in "1,204 statements failed. The first: …".
BACKFILL = r"""
UPDATE {table}
SET failed_statements = replace(substring(warnings ->> 0 FROM '^[0-9,]+'), ',', '')::integer
WHERE warnings ->> 0 ~ '^[0-9][0-9,]{{0,8}} statements? failed\. '
"""


def column() -> "models.IntegerField[int, int]":
    return models.IntegerField(default=0, db_default=0, help_text="Statements that the target rejected.")


class Migration(migrations.Migration):
    dependencies = [("jobs", "0026_upload_key")]

    operations = [
        migrations.AddField("restorejob", "failed_statements", column()),
        migrations.AddField("migrationjob", "failed_statements", column()),
        migrations.RunSQL(BACKFILL.format(table="restore_jobs"), migrations.RunSQL.noop),
        migrations.RunSQL(BACKFILL.format(table="migration_jobs"), migrations.RunSQL.noop),
    ]
