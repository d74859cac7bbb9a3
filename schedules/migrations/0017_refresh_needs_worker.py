from django.db import migrations, models

import schedules.models

ADD_KEY = """
UPDATE backup_schedules
SET refresh_columns = COALESCE(refresh_columns, '{}') || '{"needs_a_worker_of_pgbr_2": true}'
"""
REMOVE_KEY = "UPDATE backup_schedules SET refresh_columns = NULLIF(refresh_columns - 'needs_a_worker_of_pgbr_2', '{}')"


class Migration(migrations.Migration):
    """Make workers of 1.5.0 fail scrubbed refreshes, because they do not check triggers."""

    dependencies = [("schedules", "0016_safe_defaults")]

    operations = [
        migrations.AlterField(
            model_name="schedule",
            name="refresh_columns",
            field=models.JSONField(default=schedules.models.unreviewed_columns, editable=False, null=True),
        ),
        migrations.RunSQL(ADD_KEY, REMOVE_KEY),
    ]
