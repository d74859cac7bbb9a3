from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0056_bursts"),
    ]

    operations = [
        migrations.AddField(
            model_name="pitrserver",
            name="rows_error",
            field=models.TextField(help_text="Why the last passed drill could not decode rows.", null=True),
        ),
    ]
