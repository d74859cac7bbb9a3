import uuid

from django.contrib.postgres.fields import ArrayField
from django.db import migrations, models
from django.db.models.functions import Now


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0046_deleted_repairs"),
    ]

    operations = [
        migrations.CreateModel(
            name="CloneRepair",
            fields=[
                ("id", models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ("database_id", models.UUIDField(null=True)),
                ("requester_id", models.IntegerField(null=True)),
                ("tables", models.JSONField(default=list)),
                ("clone_ids", ArrayField(models.UUIDField(), default=list)),
                ("dump_ids", ArrayField(models.UUIDField(), default=list)),
                ("sealed_key", models.TextField(default="")),
                ("preview_id", models.UUIDField(null=True)),
                ("error", models.TextField(default="")),
                ("expires_at", models.DateTimeField(db_default=Now())),
            ],
            options={"db_table": "clone_repairs"},
        ),
    ]
