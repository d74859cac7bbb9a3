import django.db.models.deletion
from django.conf import settings
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0036_unattended"),
        ("schedules", "0010_automation"),
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.AlterField(
            model_name="schedule",
            name="keep_failed",
            field=models.PositiveIntegerField(
                blank=True, help_text="Failed and cancelled runs whose logs are kept. Default: all.", null=True
            ),
        ),
        migrations.AddField(
            model_name="schedule",
            name="rerun_failed",
            field=models.PositiveIntegerField(
                blank=True,
                db_default=0,
                default=0,
                help_text="How often to re-run a backup after a transient failure.",
            ),
        ),
        migrations.AddField(
            model_name="skippedslot",
            name="cron_expression",
            field=models.CharField(db_default="", default="", max_length=200),
        ),
        migrations.AddField(
            model_name="skippedslot",
            name="database",
            field=models.ForeignKey(
                db_constraint=False,
                null=True,
                on_delete=django.db.models.deletion.DO_NOTHING,
                related_name="skips",
                to="jobs.database",
            ),
        ),
        migrations.AddField(
            model_name="skippedslot",
            name="database_name",
            field=models.CharField(db_default="", default="", max_length=100),
        ),
        migrations.AddField(
            model_name="skippedslot",
            name="first_slot",
            field=models.DateTimeField(help_text="All runs from this one to `slot` were missed.", null=True),
        ),
        migrations.AddField(
            model_name="skippedslot",
            name="timezone",
            field=models.CharField(db_default="", default="", max_length=100),
        ),
        migrations.AddField(
            model_name="skippedslot",
            name="user",
            field=models.ForeignKey(
                db_constraint=False,
                null=True,
                on_delete=django.db.models.deletion.CASCADE,
                related_name="+",
                to=settings.AUTH_USER_MODEL,
            ),
        ),
        migrations.AlterField(
            model_name="skippedslot",
            name="schedule",
            field=models.ForeignKey(
                null=True, on_delete=django.db.models.deletion.DO_NOTHING, to="schedules.schedule"
            ),
        ),
    ]
