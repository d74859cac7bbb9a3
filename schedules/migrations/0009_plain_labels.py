import django.core.validators
import django.db.models.functions.datetime
from django.db import migrations, models

# Labels and help texts only. No SQL is run.
LABELS = [
    migrations.AlterField(
        model_name='schedule',
        name='broken',
        field=models.TextField(editable=False, help_text='Why the schedule cannot run.', null=True),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='drill_days',
        field=models.PositiveIntegerField(blank=True, help_text='Run a drill every N days.', null=True, validators=[django.core.validators.MinValueValidator(1)]),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='drill_every',
        field=models.PositiveIntegerField(blank=True, help_text='Run a drill every N backups.', null=True, validators=[django.core.validators.MinValueValidator(1)]),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='drill_id',
        field=models.UUIDField(editable=False, help_text='Job ID of the last drill.', null=True),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='drilled_at',
        field=models.DateTimeField(editable=False, help_text='Completion time of the most recently drilled backup.', null=True),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='keep_failed',
        field=models.PositiveIntegerField(blank=True, help_text='Failed and cancelled runs to keep in the history. Default: all.', null=True),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='next_run_at',
        field=models.DateTimeField(editable=False, help_text='NULL if not scheduled yet.', null=True),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='overlap',
        field=models.CharField(choices=[('allow', 'allowed'), ('skip', 'skipped')], default='allow', max_length=20),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='previous_drill_id',
        field=models.UUIDField(editable=False, help_text='Job ID of the previous drill that completed or failed.', null=True),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='pruned_at',
        field=models.DateTimeField(editable=False, help_text='When retention was last applied.', null=True),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='seal_to',
        field=models.TextField(blank=True, db_default='', default='', help_text="Public age keys, one per line, used in addition to the storages' keys."),
    ),
    migrations.AlterField(
        model_name='schedule',
        name='skip_missed',
        field=models.BooleanField(default=False, help_text='Skip the catch-up run after downtime.'),
    ),
    migrations.AlterField(
        model_name='scheduleping',
        name='next_attempt_at',
        field=models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), help_text='NULL if sent or abandoned.', null=True),
    ),
]


class Migration(migrations.Migration):
    dependencies = [("schedules", "0008_previous_drill")]

    operations = [migrations.SeparateDatabaseAndState(state_operations=LABELS)]
