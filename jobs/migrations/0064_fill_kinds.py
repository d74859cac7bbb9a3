from django.db import migrations

TABLES = ("job_queue", "backup_jobs", "restore_jobs", "migration_jobs")
# The trigger of 0063 replaces the NULL. A batch never waits for a row while it holds others. The order
# keeps the rows of one time on neighboring pages, which the lists rely on.
FILL = """
WITH batch AS MATERIALIZED (
    SELECT id FROM {table} WHERE created_at >= %s AND kind IS NULL ORDER BY created_at LIMIT 500
    FOR NO KEY UPDATE SKIP LOCKED
)
UPDATE {table} AS job SET kind = NULL FROM batch WHERE job.id = batch.id RETURNING job.created_at
"""


def fill_kinds(apps, schema_editor):
    with schema_editor.connection.cursor() as cursor:
        for table in TABLES:
            done = ["-infinity"]
            while done:
                cursor.execute(FILL.format(table=table), [max(done)])
                done = [created_at for (created_at,) in cursor.fetchall()]
            cursor.execute(f"SELECT id FROM {table} WHERE kind IS NULL")
            for skipped in cursor.fetchall():
                cursor.execute(f"UPDATE {table} SET kind = NULL WHERE id = %s AND kind IS NULL", skipped)
            cursor.execute(f"ANALYZE {table} (kind)")


class Migration(migrations.Migration):
    atomic = False  # Each batch commits, so that running workers wait for none of them.
    dependencies = [("jobs", "0063_kind")]

    operations = [migrations.RunPython(fill_kinds, migrations.RunPython.noop)]
