from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("jobs", "0025_hearsay")]

    operations = [
        migrations.AddField(
            model_name="upload",
            name="sealed_key",
            field=models.TextField(
                db_default="",
                default="",
                help_text="The private age key with which pgbr encrypted it, if it did.",
            ),
        ),
    ]
