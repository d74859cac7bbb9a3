"""Let jobs stay queued while their server or target is busy, and wake the workers when it is free."""

from django.db import migrations, models

# Any notification wakes the workers of all queues. A trigger also covers workers of the previous version.
NOTIFY_ON_RELEASE = """
CREATE FUNCTION job_queue_released() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_notify('pgbr_jobs', NEW.queue);
    RETURN NULL;
END
$$;
CREATE TRIGGER job_queue_released AFTER UPDATE OF status ON job_queue FOR EACH ROW
    WHEN (OLD.needs IS NOT NULL AND NEW.status <> 'active') EXECUTE FUNCTION job_queue_released();
"""
NO_NOTIFY = "DROP TRIGGER job_queue_released ON job_queue; DROP FUNCTION job_queue_released();"


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0029_storage_options'),
    ]

    operations = [
        migrations.RemoveIndex(
            model_name='queuedjob',
            name='job_queue_claim',
        ),
        migrations.AddField(
            model_name='queuedjob',
            name='needs',
            field=models.JSONField(help_text='The servers and targets that must be free for this job.', null=True),
        ),
        migrations.AddField(
            model_name='queuedjob',
            name='waits_for',
            field=models.TextField(db_default='', default='', help_text='Empty if the job can be claimed.'),
        ),
        migrations.AddIndex(
            model_name='queuedjob',
            index=models.Index(models.F('queue'), models.F('waits_for'), models.F('run_at'), models.F('created_at'), condition=models.Q(('status', 'pending')), name='job_queue_claim'),
        ),
        migrations.AddIndex(
            model_name='queuedjob',
            index=models.Index(models.F('id'), condition=models.Q(('needs__isnull', False), models.Q(('status', 'active'), models.Q(('status', 'pending'), ('waits_for', '')), _connector='OR')), name='job_queue_in_use'),
        ),
        migrations.RunSQL(NOTIFY_ON_RELEASE, NO_NOTIFY),
    ]
