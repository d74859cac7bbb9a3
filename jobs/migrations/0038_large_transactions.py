import django.db.models.deletion
from django.db import migrations, models

from jobs.migrations._foreign_keys import on_delete


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0037_expired_runs"),
    ]

    operations = [
        migrations.CreateModel(
            name="LargeTransaction",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("timeline", models.IntegerField()),
                ("commit_lsn", models.BigIntegerField(help_text="The start of its commit record.")),
                ("xid", models.BigIntegerField()),
                ("time", models.DateTimeField()),
                ("database_oid", models.BigIntegerField()),
                ("database_name", models.TextField(default="")),
                ("tables", models.JSONField(default=list)),
                ("dropped_columns", models.JSONField(default=list)),
                (
                    "is_exact",
                    models.BooleanField(default=True, help_text="Otherwise, the counts are lower bounds."),
                ),
                (
                    "by_pgbr",
                    models.BooleanField(
                        default=False, help_text="It was a repair, a table restore or an Undo."
                    ),
                ),
                ("rows", models.BigIntegerField(help_text="The rows that it inserted, updated or deleted.")),
                ("lost_rows", models.BigIntegerField(help_text="The rows that it updated or deleted.")),
                (
                    "is_drastic",
                    models.BooleanField(help_text="It dropped a column, or changed most of a table."),
                ),
                (
                    "streamed_at",
                    models.DateTimeField(help_text="When streaming found it. NULL if imported.", null=True),
                ),
            ],
            options={
                "db_table": "pitr_transactions",
            },
        ),
        migrations.RemoveConstraint(
            model_name="notification",
            name="notifications_kind",
        ),
        migrations.AddField(
            model_name="pitrserver",
            name="open_transactions",
            field=models.JSONField(
                db_default={},
                default=dict,
                help_text="The row counts of the open transactions at the stored WAL's end.",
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
                    ("success", "a backup, restore or migration succeeds"),
                    ("mass_change", "a transaction deletes or rewrites most of a table (superusers only)"),
                ],
                max_length=20,
            ),
        ),
        migrations.AddConstraint(
            model_name="notification",
            constraint=models.CheckConstraint(
                condition=models.Q(
                    (
                        "kind__in",
                        [
                            "failed",
                            "shrunk",
                            "overdue",
                            "recovered",
                            "no_worker",
                            "storage",
                            "success",
                            "mass_change",
                        ],
                    )
                ),
                name="notifications_kind",
            ),
        ),
        migrations.AddField(
            model_name="largetransaction",
            name="server",
            field=models.ForeignKey(
                db_index=False,
                on_delete=django.db.models.deletion.CASCADE,
                related_name="+",
                to="jobs.pitrserver",
            ),
        ),
        migrations.AddIndex(
            model_name="largetransaction",
            index=models.Index(fields=["server", "-time"], name="pitr_transactions_time"),
        ),
        migrations.AddIndex(
            model_name="largetransaction",
            index=models.Index(
                condition=models.Q(("is_drastic", True)),
                fields=["streamed_at"],
                name="pitr_transactions_drastic",
            ),
        ),
        migrations.AddConstraint(
            model_name="largetransaction",
            constraint=models.UniqueConstraint(
                fields=("server", "timeline", "commit_lsn"), name="pitr_transactions_once"
            ),
        ),
        # A worker of the previous release deletes a server without knowing this table.
        on_delete("pitr_transactions", "server_id", "pitr_servers", "CASCADE"),
    ]
