from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("jobs", "0051_switch_after_restore")]

    operations = [
        migrations.AddField("pitrserver", "grace_keep_days", models.PositiveIntegerField(null=True)),
        migrations.AddField("pitrserver", "grace_until", models.DateTimeField(null=True)),
        migrations.AddField("secondcopy", "grace_until", models.DateTimeField(null=True)),
    ]
