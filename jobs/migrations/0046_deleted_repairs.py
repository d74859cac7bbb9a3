from django.db import migrations, models

from jobs.migrations._foreign_keys import on_delete


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0045_scrubs"),
    ]

    operations = [
        migrations.CreateModel(
            name="DeletedRepair",
            fields=[
                ("id", models.UUIDField(primary_key=True, serialize=False)),
                ("target_name", models.TextField()),
                ("repair", models.JSONField()),
                ("recovery", models.JSONField(null=True)),
                ("completed_at", models.DateTimeField(null=True)),
                ("undone_at", models.DateTimeField(null=True)),
            ],
            options={"db_table": "deleted_repairs"},
        ),
        # Added separately, so that its constraint exists before the end of the migration.
        migrations.AddField(
            model_name="deletedrepair",
            name="database",
            field=models.ForeignKey(on_delete=models.DO_NOTHING, related_name="+", to="jobs.database"),
        ),
        on_delete("deleted_repairs", "database_id", "databases", "CASCADE"),
    ]
