"""Stop indexing heartbeats, and add an index on each schedule's unfinished jobs."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0013_runs_of_a_database'),
    ]

    operations = [
        migrations.RemoveIndex(
            model_name='queuedjob',
            name='job_queue_reap',
        ),
        migrations.AddIndex(
            model_name='queuedjob',
            index=models.Index(models.F('claim_id'), condition=models.Q(('status', 'active')), name='job_queue_held'),
        ),
        migrations.AddIndex(
            model_name='queuedjob',
            index=models.Index(models.F('schedule_id'), condition=models.Q(('status__in', ('pending', 'active'))), name='job_queue_unfinished'),
        ),
    ]
