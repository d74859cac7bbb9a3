import django.db.models.deletion
from django.db import migrations, models

from jobs.migrations._foreign_keys import on_delete


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0054_clone_repair_choices"),
    ]

    operations = [
        migrations.CreateModel(
            name="RoutineRule",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("database_name", models.TextField()),
                ("object_name", models.TextField()),
                (
                    "kind",
                    models.CharField(
                        choices=[
                            ("delete", "DELETE from"),
                            ("update", "UPDATE of"),
                            ("truncate", "TRUNCATE"),
                            ("drop_table", "DROP TABLE"),
                            ("drop_partition", "DROP of the oldest partitions of"),
                            ("drop_database", "DROP DATABASE"),
                        ],
                        max_length=20,
                    ),
                ),
                ("min_size", models.BigIntegerField()),
                ("max_size", models.BigIntegerField()),
            ],
            options={
                "db_table": "pitr_routine_rules",
            },
        ),
        migrations.AddField(
            model_name="recoverypoint",
            name="oldest_partition_of",
            field=models.TextField(
                db_default="",
                default="",
                help_text="The table whose earliest period a dropped partition had.",
            ),
        ),
        migrations.AddField(
            model_name="recoverypoint",
            name="streamed_at",
            field=models.DateTimeField(help_text="When streaming found it. NULL if imported.", null=True),
        ),
        migrations.AddField(
            model_name="recoverypoint",
            name="xid",
            field=models.BigIntegerField(help_text="The ID of its transaction, if known.", null=True),
        ),
        migrations.AddIndex(
            model_name="recoverypoint",
            index=models.Index(fields=["streamed_at"], name="pitr_recovery_points_streamed"),
        ),
        migrations.AddField(
            model_name="routinerule",
            name="server",
            field=models.ForeignKey(
                db_index=False,
                on_delete=django.db.models.deletion.CASCADE,
                related_name="+",
                to="jobs.pitrserver",
            ),
        ),
        migrations.AddConstraint(
            model_name="routinerule",
            constraint=models.CheckConstraint(
                condition=models.Q(
                    (
                        "kind__in",
                        ["delete", "update", "truncate", "drop_table", "drop_partition", "drop_database"],
                    )
                ),
                name="pitr_routine_rules_kind",
            ),
        ),
        migrations.AddConstraint(
            model_name="routinerule",
            constraint=models.UniqueConstraint(
                fields=("server", "database_name", "object_name", "kind", "min_size", "max_size"),
                name="pitr_routine_rules_once",
            ),
        ),
        migrations.AlterField(
            model_name="notification",
            name="kind",
            field=models.CharField(
                choices=[
                    ("failed", "a backup, restore, migration or drill fails"),
                    ("shrunk", "a backup contains much less data than earlier ones"),
                    ("overdue", "a schedule is overdue or cannot run"),
                    ("recovered", "a problem is resolved"),
                    ("no_worker", "no worker is online to run jobs or schedules"),
                    ("storage", "a storage is unhealthy or copies to it are delayed"),
                    ("destructive", "a user permanently deletes backups or reduces their protection"),
                    ("success", "a backup, restore or migration succeeds"),
                    ("mass_change", "a table is dropped, or mostly deleted or rewritten (superusers only)"),
                ],
                max_length=20,
            ),
        ),
        on_delete("pitr_routine_rules", "server_id", "pitr_servers", "CASCADE"),
    ]
