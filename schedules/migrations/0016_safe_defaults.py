"""Make refreshes strict, and keep each schedule's last tested backup.

The former defaults copied new columns unscrubbed, and could delete the only backup that restores. Strictness
has no effect until a refresh has SQL, so every schedule gets it.
"""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("schedules", "0015_give_way")]

    operations = [
        migrations.RunSQL(
            "UPDATE backup_schedules SET refresh_strict = true, keep_proven = true", migrations.RunSQL.noop
        ),
    ]
