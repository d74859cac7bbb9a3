from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("schedules", "0007_drills")]

    operations = [
        migrations.AddField(
            "schedule",
            "previous_drill_id",
            models.UUIDField(
                editable=False, help_text="The last drill that completed or failed before that one.", null=True
            ),
        ),
    ]
