from django.db import migrations, models

from jobs.models.base import KindField

TABLES = ("job_queue", "backup_jobs", "restore_jobs", "migration_jobs")
# Releases up to 1.5.0 store no kind. For their rows, it follows from the queue, the mode and the use of PITR.
FUNCTION = """
CREATE FUNCTION fill_job_kind() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    queue text := split_part(TG_TABLE_NAME, '_', 1);
    mode text;
    pitr boolean;
BEGIN
    IF TG_TABLE_NAME = 'job_queue' THEN
        queue := NEW.queue;
        mode := NEW.payload ->> 'mode';
        pitr := NEW.payload -> 'pitr_server_id' IS NOT NULL;
    ELSIF queue = 'backup' THEN
        pitr := NEW.flags -> 'physical' IS NOT NULL;
    ELSIF queue = 'restore' THEN
        mode := NEW.mode;
        pitr := NEW.recovery IS NOT NULL;
    END IF;
    NEW.kind := CASE
        WHEN queue = 'backup' AND pitr THEN 'base_backup'
        WHEN queue <> 'restore' THEN queue
        WHEN mode = 'refresh' THEN 'refresh'
        WHEN mode = 'history' THEN 'row_history'
        WHEN mode = 'drill' AND pitr THEN 'recovery_drill'
        WHEN mode IN ('repair', 'preview') AND pitr THEN 'wal_' || mode
        WHEN mode IN ('drill', 'repair', 'preview') THEN mode
        WHEN pitr THEN 'recovery'
        ELSE 'restore'
    END;
    RETURN NEW;
END $$;
"""
TRIGGER = """
CREATE TRIGGER fill_job_kind BEFORE INSERT OR UPDATE OF kind ON {table} FOR EACH ROW
    WHEN (NEW.kind IS NULL) EXECUTE FUNCTION fill_job_kind();
"""
# Pages and workers lock these tables in any order. So all are locked first, with a wait that ends before it
# can become a deadlock, and `migrate` then tries again.
FORWARD = [
    "SET LOCAL lock_timeout = '100ms'",
    f"LOCK TABLE {', '.join(TABLES)}",
    *(f"ALTER TABLE {table} ADD COLUMN kind text" for table in TABLES),
    "CREATE INDEX restore_jobs_kind ON restore_jobs (kind, created_at DESC)",
    FUNCTION,
    *(TRIGGER.format(table=table) for table in TABLES),
]
BACKWARD = ["DROP FUNCTION fill_job_kind() CASCADE", *(f"ALTER TABLE {table} DROP kind" for table in TABLES)]
STATE = [
    *(
        migrations.AddField(model, "kind", KindField(null=True))
        for model in ("queuedjob", "backupjob", "restorejob", "migrationjob")
    ),
    migrations.AddIndex("restorejob", models.Index(fields=["kind", "-created_at"], name="restore_jobs_kind")),
]


class Migration(migrations.Migration):
    dependencies = [("jobs", "0062_held")]

    operations = [migrations.RunSQL(FORWARD, BACKWARD, state_operations=STATE)]
