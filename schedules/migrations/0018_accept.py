from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("schedules", "0017_refresh_needs_worker")]

    operations = [
        migrations.AddField(
            model_name="schedule",
            name="accept",
            field=models.JSONField(blank=True, db_default=[], default=list),
        ),
    ]
