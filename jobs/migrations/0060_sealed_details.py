from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0059_safe_defaults"),
    ]

    operations = [
        migrations.AddField(
            model_name=name,
            name="sealed_details",
            field=models.TextField(
                db_default="",
                default="",
                help_text="The row values that the error, warnings and log leave out.",
            ),
        )
        for name in ("backupjob", "migrationjob", "restorejob")
    ]
