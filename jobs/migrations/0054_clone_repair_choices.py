from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("jobs", "0053_kept_hazards")]

    operations = [
        migrations.AddField("clonerepair", "sealed_choices", models.TextField(default="", db_default="")),
    ]
