from django.db import migrations, models

from jobs.migrations._foreign_keys import on_delete


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0038_large_transactions"),
    ]

    operations = [
        migrations.AddField(
            model_name="restorejob",
            name="repair",
            field=models.JSONField(
                help_text="For a repair or its preview, the request and the counts.", null=True
            ),
        ),
        migrations.CreateModel(
            name="RepairChunk",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("part", models.CharField(max_length=100)),
                ("number", models.IntegerField()),
                ("sealed_data", models.TextField()),
                ("expires_at", models.DateTimeField()),
            ],
            options={"db_table": "repair_chunks"},
        ),
        # Added separately, so that its constraint exists before the end of the migration.
        migrations.AddField(
            model_name="repairchunk",
            name="job",
            field=models.ForeignKey(
                db_index=False, on_delete=models.DO_NOTHING, related_name="+", to="jobs.restorejob"
            ),
        ),
        migrations.AddConstraint(
            model_name="repairchunk",
            constraint=models.UniqueConstraint(fields=("job", "part", "number"), name="repair_chunks_place"),
        ),
        on_delete("repair_chunks", "job_id", "restore_jobs", "CASCADE"),
    ]
