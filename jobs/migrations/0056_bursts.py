from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("jobs", "0055_routine_changes"),
    ]

    operations = [
        migrations.AddField(
            model_name="pitrserver",
            name="enabled_at",
            field=models.DateTimeField(help_text="NULL if it was last enabled before 1.4.0.", null=True),
        ),
        migrations.AddField(
            model_name="recoverypoint",
            name="dismissed_at",
            field=models.DateTimeField(help_text="When a superuser dismissed its alarm.", null=True),
        ),
        migrations.AddField(
            model_name="recoverypoint",
            name="rows",
            field=models.BigIntegerField(help_text="An estimate of the rows that the table lost.", null=True),
        ),
        migrations.AddField(
            model_name="largetransaction",
            name="dismissed_at",
            field=models.DateTimeField(help_text="When a superuser dismissed its alarm.", null=True),
        ),
    ]
