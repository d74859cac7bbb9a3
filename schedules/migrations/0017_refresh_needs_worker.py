from django.db import migrations

import schedules.models

ADD_PREFIX = """
UPDATE backup_schedules SET refresh_address = '(needs_a_worker_of_pgbr_2) ' || refresh_address
WHERE refresh_address <> ''
"""
REMOVE_PREFIX = "UPDATE backup_schedules SET refresh_address = replace(refresh_address, '(needs_a_worker_of_pgbr_2) ', '')"


class Migration(migrations.Migration):
    """Make workers of 1.5.0 fail refreshes, because they check neither triggers nor risks."""

    dependencies = [("schedules", "0016_safe_defaults")]

    operations = [
        migrations.AlterField(
            model_name="schedule",
            name="refresh_address",
            field=schedules.models.RefreshAddressField(db_default="", default="", editable=False),
        ),
        migrations.RunSQL(ADD_PREFIX, REMOVE_PREFIX),
    ]
