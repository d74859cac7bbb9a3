"""Add drill intervals, and the option to keep the newest backup that passed a drill."""

import django.core.validators
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('schedules', '0006_seal'),
    ]

    operations = [
        migrations.AddField(
            model_name='schedule',
            name='drill_every',
            field=models.PositiveIntegerField(blank=True, help_text='Proves one of so many backups; 1: each.', null=True, validators=[django.core.validators.MinValueValidator(1)]),
        ),
        migrations.AddField(
            model_name='schedule',
            name='drill_days',
            field=models.PositiveIntegerField(blank=True, help_text='Proves one in so many days.', null=True, validators=[django.core.validators.MinValueValidator(1)]),
        ),
        migrations.AddField(
            model_name='schedule',
            name='keep_proven',
            field=models.BooleanField(db_default=False, default=False),
        ),
        migrations.AddField(
            model_name='schedule',
            name='drilled_at',
            field=models.DateTimeField(editable=False, help_text='When the backup had ended that was drilled last.', null=True),
        ),
        migrations.AddField(
            model_name='schedule',
            name='drill_id',
            field=models.UUIDField(editable=False, help_text='The job of its last drill.', null=True),
        ),
    ]
