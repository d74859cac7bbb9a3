"""Create the tables of a new installation in one step. An upgrade runs the replaced migrations instead."""

from importlib import import_module

import django.core.validators
import django.db.models.deletion
import django.db.models.functions.datetime
import jobs.models.queue
import uuid
from django.conf import settings
from django.db import migrations, models

from jobs.migrations._foreign_keys import on_delete
from jobs.migrations._tables import CreateModels

finite_times = import_module("schedules.migrations.0005_written_by_hand")
skips = import_module("schedules.migrations.0012_permanent_skips")


class Migration(migrations.Migration):

    replaces = [
        ('schedules', '0001_tables'),
        ('schedules', '0002_foreign_keys'),
        ('schedules', '0003_retention_and_pings'),
        ('schedules', '0004_pings_go_with_their_schedule'),
        ('schedules', '0005_written_by_hand'),
        ('schedules', '0006_seal'),
        ('schedules', '0007_drills'),
        ('schedules', '0008_previous_drill'),
        ('schedules', '0009_plain_labels'),
        ('schedules', '0010_automation'),
        ('schedules', '0011_unattended'),
        ('schedules', '0012_permanent_skips'),
        ('schedules', '0013_refresh'),
        ('schedules', '0014_refresh_columns'),
        ('schedules', '0015_give_way'),
    ]

    initial = True

    dependencies = [
        # Django resolves this to the squashed migration. Naming that one would make the history
        # inconsistent whenever only some migrations of jobs are applied.
        ('jobs', '0001_tables'),
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    tables = [
        migrations.CreateModel(
            name='Schedule',
            fields=[
                ('id', models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), editable=False)),
                ('name', models.CharField(max_length=100)),
                ('cron_expression', models.CharField(max_length=200)),
                ('timezone', models.CharField(default='UTC', max_length=100)),
                ('enabled', models.BooleanField(default=True)),
                ('flags', models.JSONField(blank=True, decoder=jobs.models.queue.Readable, default=dict)),
                ('next_run_at', models.DateTimeField(editable=False, help_text='NULL if not scheduled yet.', null=True)),
                ('last_slot', models.DateTimeField(editable=False, null=True)),
                ('skip_missed', models.BooleanField(default=False, help_text='Skip the catch-up run after downtime.')),
                ('overlap', models.CharField(choices=[('allow', 'allowed'), ('skip', 'skipped')], default='allow', max_length=20)),
                ('broken', models.TextField(editable=False, help_text='Why the schedule cannot run.', null=True)),
                ('keep_last', models.PositiveIntegerField(blank=True, null=True, validators=[django.core.validators.MinValueValidator(1)])),
                ('keep_days', models.PositiveIntegerField(blank=True, null=True, validators=[django.core.validators.MinValueValidator(1)])),
                ('keep_hourly', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_daily', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_weekly', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_monthly', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_yearly', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_bytes', models.BigIntegerField(blank=True, null=True, validators=[django.core.validators.MinValueValidator(1)])),
                ('keep_failed', models.PositiveIntegerField(blank=True, help_text='Failed and cancelled runs whose logs are kept. Default: all.', null=True)),
                ('retention_error', models.TextField(editable=False, null=True)),
                ('ping_start_url', models.TextField(blank=True, default='')),
                ('ping_success_url', models.TextField(blank=True, default='')),
                ('ping_failure_url', models.TextField(blank=True, default='')),
                ('database', models.ForeignKey(on_delete=django.db.models.deletion.DO_NOTHING, related_name='schedules', to='jobs.database')),
                ('user', models.ForeignKey(on_delete=django.db.models.deletion.PROTECT, to=settings.AUTH_USER_MODEL)),
                ('storages', models.ManyToManyField(through='schedules.ScheduleStorage', to='jobs.storage')),
                ('pruned_at', models.DateTimeField(editable=False, help_text='When retention was last applied.', null=True)),
                ('seal_to', models.TextField(blank=True, db_default='', default='', help_text="Public age keys, one per line, used in addition to the storages' keys.")),
                ('drill_every', models.PositiveIntegerField(blank=True, help_text='Run a drill every N backups.', null=True, validators=[django.core.validators.MinValueValidator(1)])),
                ('drill_days', models.PositiveIntegerField(blank=True, help_text='Run a drill every N days.', null=True, validators=[django.core.validators.MinValueValidator(1)])),
                ('keep_proven', models.BooleanField(db_default=False, default=False)),
                ('drilled_at', models.DateTimeField(editable=False, help_text='Completion time of the most recently drilled backup.', null=True)),
                ('drill_id', models.UUIDField(editable=False, help_text='Job ID of the last drill.', null=True)),
                ('previous_drill_id', models.UUIDField(editable=False, help_text='Job ID of the previous drill that completed or failed.', null=True)),
                ('managed_by', models.TextField(db_default='', default='', editable=False, help_text='The name of the configuration file that defines this object, if any.')),
                ('rerun_failed', models.PositiveIntegerField(blank=True, db_default=0, default=0, help_text='How often to re-run a backup after a transient failure.')),
                ('refresh_target', models.ForeignKey(blank=True, null=True, on_delete=django.db.models.deletion.DO_NOTHING, related_name='refreshed_by', to='jobs.database')),
                ('refresh_sql', models.TextField(blank=True, db_default='', default='')),
                ('refresh_address', models.TextField(db_default='', default='', editable=False)),
                ('refresh_after', models.DateTimeField(editable=False, null=True)),
                ('refresh_id', models.UUIDField(editable=False, null=True)),
                ('refresh_columns', models.JSONField(editable=False, null=True)),
                ('refresh_strict', models.BooleanField(db_default=False, default=False)),
                ('give_way', models.BooleanField(db_default=False, default=False, help_text='Fail and re-run a backup that blocks other sessions.')),
            ],
            options={
                'db_table': 'backup_schedules',
                'ordering': ['name'],
                'indexes': [models.Index(condition=models.Q(('enabled', True)), fields=['next_run_at'], name='backup_schedules_due'), models.Index(fields=['pruned_at'], name='backup_schedules_pruned')],
                'constraints': [models.UniqueConstraint(fields=('user', 'name'), name='schedules_name_per_user')],
            },
        ),
        migrations.CreateModel(
            name='ScheduleStorage',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('position', models.PositiveIntegerField(default=0)),
                ('keep_last', models.PositiveIntegerField(blank=True, null=True, validators=[django.core.validators.MinValueValidator(1)])),
                ('keep_days', models.PositiveIntegerField(blank=True, null=True, validators=[django.core.validators.MinValueValidator(1)])),
                ('schedule', models.ForeignKey(on_delete=django.db.models.deletion.DO_NOTHING, to='schedules.schedule')),
                ('storage', models.ForeignKey(on_delete=django.db.models.deletion.PROTECT, to='jobs.storage')),
                ('keep_bytes', models.BigIntegerField(blank=True, null=True, validators=[django.core.validators.MinValueValidator(1)])),
                ('keep_daily', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_hourly', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_monthly', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_weekly', models.PositiveIntegerField(blank=True, null=True)),
                ('keep_yearly', models.PositiveIntegerField(blank=True, null=True)),
            ],
            options={
                'db_table': 'backup_schedule_storages',
                'constraints': [models.UniqueConstraint(fields=('schedule', 'storage'), name='schedule_storage_once'), models.UniqueConstraint(fields=('schedule', 'position'), name='schedule_storage_position')],
                'ordering': ['position'],
            },
        ),
        migrations.CreateModel(
            name='SkippedSlot',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('slot', models.DateTimeField()),
                ('reason', models.TextField()),
                ('backup', models.ForeignKey(null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='+', to='jobs.backupjob')),
                ('schedule', models.ForeignKey(null=True, on_delete=django.db.models.deletion.DO_NOTHING, to='schedules.schedule')),
                ('cron_expression', models.CharField(db_default='', default='', max_length=200)),
                ('database', models.ForeignKey(db_constraint=False, null=True, on_delete=django.db.models.deletion.DO_NOTHING, related_name='skips', to='jobs.database')),
                ('database_name', models.CharField(db_default='', default='', max_length=100)),
                ('first_slot', models.DateTimeField(help_text='All runs from this one to `slot` were missed.', null=True)),
                ('timezone', models.CharField(db_default='', default='', max_length=100)),
                ('user', models.ForeignKey(db_constraint=False, null=True, on_delete=django.db.models.deletion.CASCADE, related_name='+', to=settings.AUTH_USER_MODEL)),
            ],
            options={
                'db_table': 'backup_schedule_skips',
                'constraints': [models.UniqueConstraint(fields=('schedule', 'slot'), name='schedule_skip_once')],
            },
        ),
        migrations.CreateModel(
            name='SchedulePing',
            fields=[
                ('id', models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ('backup_id', models.UUIDField()),
                ('kind', models.CharField(choices=[('start', 'Start'), ('success', 'Success'), ('failure', 'Failure')], max_length=20)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ('attempts', models.IntegerField(default=0)),
                ('next_attempt_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), help_text='NULL if sent or abandoned.', null=True)),
                ('sent_at', models.DateTimeField(null=True)),
                ('error', models.TextField(null=True)),
                ('schedule', models.ForeignKey(on_delete=django.db.models.deletion.DO_NOTHING, to='schedules.schedule')),
            ],
            options={
                'db_table': 'backup_schedule_pings',
                'indexes': [models.Index(condition=models.Q(('next_attempt_at__isnull', False)), fields=['next_attempt_at'], name='schedule_pings_due'), models.Index(fields=['schedule', '-created_at'], name='schedule_pings_latest')],
                'constraints': [models.CheckConstraint(condition=models.Q(('kind__in', ['start', 'success', 'failure'])), name='backup_schedule_pings_kind'), models.UniqueConstraint(fields=('backup_id', 'kind'), name='schedule_ping_once')],
            },
        ),
    ]

    operations = [
        CreateModels(tables),
        on_delete("backup_schedules", "database_id", "databases", "CASCADE"),
        on_delete("backup_schedule_storages", "schedule_id", "backup_schedules", "CASCADE"),
        on_delete("backup_schedule_skips", "schedule_id", "backup_schedules", "SET NULL"),
        on_delete("backup_schedule_pings", "schedule_id", "backup_schedules", "CASCADE"),
        on_delete("backup_schedule_skips", "backup_id", "backup_jobs", "SET NULL"),
        on_delete("backup_schedules", "refresh_target_id", "databases", "SET NULL"),
        migrations.RunSQL(finite_times.FINITE, finite_times.ANY),
        migrations.RunSQL(skips.CREATE_TRIGGER, "DROP FUNCTION pgbr_describe_skip() CASCADE"),
    ]
