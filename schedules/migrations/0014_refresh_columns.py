from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('schedules', '0013_refresh'),
    ]

    operations = [
        migrations.AddField(
            model_name='schedule',
            name='refresh_columns',
            field=models.JSONField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name='schedule',
            name='refresh_strict',
            field=models.BooleanField(db_default=False, default=False),
        ),
    ]
