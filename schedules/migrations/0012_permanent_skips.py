"""Let skipped runs outlive their schedule, and give earlier drills their restore time."""

from django.db import migrations

from jobs.migrations._foreign_keys import on_delete

FILL_SKIPS = """
UPDATE backup_schedule_skips AS skip
SET user_id = schedule.user_id, database_id = databases.id, database_name = databases.name
FROM backup_schedules AS schedule JOIN databases ON databases.id = schedule.database_id
WHERE schedule.id = skip.schedule_id;
SET CONSTRAINTS ALL IMMEDIATE;
"""

# A trigger also covers the rows that workers of earlier releases insert.
CREATE_TRIGGER = """
CREATE FUNCTION pgbr_describe_skip() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    SELECT schedule.user_id, databases.id, databases.name, schedule.cron_expression, schedule.timezone
    INTO NEW.user_id, NEW.database_id, NEW.database_name, NEW.cron_expression, NEW.timezone
    FROM backup_schedules AS schedule JOIN databases ON databases.id = schedule.database_id
    WHERE schedule.id = NEW.schedule_id;
    RETURN NEW;
END
$$;
CREATE TRIGGER describe_skip BEFORE INSERT ON backup_schedule_skips
FOR EACH ROW WHEN (NEW.user_id IS NULL) EXECUTE FUNCTION pgbr_describe_skip();
"""

# A backup has the restore time of its last conclusive drill.
FILL_RESTORE_TIMES = """
UPDATE restore_jobs SET restore_seconds = backup.restore_seconds
FROM backup_jobs AS backup
WHERE backup.id = restore_jobs.backup_id AND restore_jobs.id IN (
    SELECT DISTINCT ON (backup_id) id FROM restore_jobs
    WHERE mode = 'drill' AND proof IS NOT NULL ORDER BY backup_id, completed_at DESC
)
"""


class Migration(migrations.Migration):
    dependencies = [("schedules", "0011_unattended"), ("jobs", "0036_unattended")]

    operations = [
        on_delete("backup_schedule_skips", "schedule_id", "backup_schedules", "SET NULL"),
        migrations.RunSQL(CREATE_TRIGGER, "DROP FUNCTION pgbr_describe_skip() CASCADE"),
        migrations.RunSQL(FILL_SKIPS, migrations.RunSQL.noop),
        migrations.RunSQL(FILL_RESTORE_TIMES, migrations.RunSQL.noop),
    ]
