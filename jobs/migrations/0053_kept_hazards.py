from django.db import migrations, models

HAZARDS = "The harm that the kept data does on its server."
CHECK_AT = "When to look for such harm again."


class Migration(migrations.Migration):
    dependencies = [("jobs", "0052_recovery_grace_periods")]

    operations = [
        migrations.AddField("restorejob", "kept_hazards", models.JSONField(null=True, help_text=HAZARDS)),
        migrations.AddField("migrationjob", "kept_hazards", models.JSONField(null=True, help_text=HAZARDS)),
        migrations.AddField("restorejob", "kept_check_at", models.DateTimeField(null=True, help_text=CHECK_AT)),
        migrations.AddField("migrationjob", "kept_check_at", models.DateTimeField(null=True, help_text=CHECK_AT)),
    ]
