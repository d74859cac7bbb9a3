import django.db.models.deletion
import django.db.models.functions.datetime
import uuid
from django.conf import settings
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0031_automation'),
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.AddField(
            model_name='restorejob',
            name='recovery',
            field=models.JSONField(help_text='For a point-in-time recovery, what was requested and what was recovered.', null=True),
        ),
        migrations.CreateModel(
            name='PitrServer',
            fields=[
                ('id', models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), editable=False)),
                ('managed_by', models.TextField(db_default='', default='', editable=False, help_text='The name of the configuration file that defines this object, if any.')),
                ('name', models.CharField(max_length=100, unique=True)),
                ('folder', models.TextField(help_text='The start of all its keys in the storage, ending in a slash.')),
                ('enabled', models.BooleanField(default=True)),
                ('keep_days', models.PositiveIntegerField(default=7)),
                ('base_backup_cron', models.CharField(default='0 2 * * 0', max_length=200)),
                ('drill_cron', models.CharField(blank=True, default='0 4 * * 0', max_length=200)),
                ('timezone', models.CharField(default='UTC', max_length=100)),
                ('allow_unlimited_wal', models.BooleanField(default=False)),
                ('max_retained_bytes', models.BigIntegerField(default=10737418240, help_text='The slot is dropped if it retains more WAL than this.')),
                ('next_base_backup_at', models.DateTimeField(null=True)),
                ('next_drill_at', models.DateTimeField(null=True)),
                ('system_identifier', models.CharField(default='', max_length=20)),
                ('address', models.TextField(default='', help_text="The server's host and port.")),
                ('major', models.IntegerField(null=True)),
                ('segment_bytes', models.IntegerField(null=True)),
                ('slot_name', models.CharField(max_length=63)),
                ('slot_exists', models.BooleanField(default=False, help_text='The slot may exist on the server.')),
                ('claim_id', models.UUIDField(null=True)),
                ('leased_until', models.DateTimeField(null=True)),
                ('worker', models.CharField(default='', max_length=200)),
                ('error', models.TextField(default='', help_text='Why WAL is not being stored, and what to do.')),
                ('error_since', models.DateTimeField(null=True)),
                ('caught_up_at', models.DateTimeField(help_text="By the metadata server's clock, the latest time up to which all WAL is stored.", null=True)),
                ('lag_bytes', models.BigIntegerField(help_text='WAL that is written but not yet stored.', null=True)),
                ('retained_bytes', models.BigIntegerField(help_text='WAL that the slot keeps on the server.', null=True)),
                ('pruned_at', models.DateTimeField(null=True)),
                ('drill_id', models.UUIDField(null=True)),
                ('drill_result', models.CharField(choices=[('proven', 'Drill passed'), ('partly', 'Passed with gaps'), ('failed', 'Drill failed')], max_length=20, null=True)),
                ('drill_at', models.DateTimeField(null=True)),
                ('drill_seconds', models.FloatField(null=True)),
                ('database', models.ForeignKey(null=True, on_delete=django.db.models.deletion.DO_NOTHING, related_name='+', to='jobs.database')),
                ('storage', models.ForeignKey(on_delete=django.db.models.deletion.PROTECT, to='jobs.storage')),
                ('user', models.ForeignKey(on_delete=django.db.models.deletion.PROTECT, to=settings.AUTH_USER_MODEL)),
            ],
            options={
                'verbose_name': 'point-in-time recovery',
                'db_table': 'pitr_servers',
                'ordering': ['name'],
            },
        ),
        migrations.CreateModel(
            name='CatalogNames',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('database_oid', models.BigIntegerField()),
                ('database_name', models.TextField()),
                ('relations', models.JSONField(default=dict)),
                ('read_at', models.DateTimeField(help_text='When the relations were last read.', null=True)),
                ('server', models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, related_name='+', to='jobs.pitrserver')),
            ],
            options={
                'verbose_name_plural': 'catalog names',
                'db_table': 'pitr_catalog_names',
                'constraints': [models.UniqueConstraint(fields=('server', 'database_oid'), name='pitr_catalog_names_database')],
            },
        ),
        migrations.CreateModel(
            name='BaseBackup',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('timeline', models.IntegerField()),
                ('start_lsn', models.BigIntegerField()),
                ('end_lsn', models.BigIntegerField()),
                ('consistent_at', models.DateTimeField(help_text='The earliest time that it can be recovered to.')),
                ('data_bytes', models.BigIntegerField(help_text='The size of the unpacked data directory.')),
                ('backup', models.OneToOneField(on_delete=django.db.models.deletion.CASCADE, related_name='base', to='jobs.backupjob')),
                ('server', models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, related_name='+', to='jobs.pitrserver')),
            ],
            options={
                'db_table': 'pitr_base_backups',
                'indexes': [models.Index(fields=['server', 'consistent_at'], name='pitr_base_backups_server')],
            },
        ),
        migrations.CreateModel(
            name='RecoveryPoint',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('kind', models.CharField(choices=[('drop_table', 'DROP TABLE'), ('truncate', 'TRUNCATE'), ('drop_database', 'DROP DATABASE')], max_length=20)),
                ('time', models.DateTimeField()),
                ('timeline', models.IntegerField()),
                ('stop_lsn', models.BigIntegerField(help_text='Recovery must stop before the record at this position.')),
                ('database_oid', models.BigIntegerField()),
                ('relation_oid', models.BigIntegerField(default=0)),
                ('database_name', models.TextField(default='')),
                ('schema_name', models.TextField(default='')),
                ('table_name', models.TextField(default='')),
                ('server', models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, related_name='+', to='jobs.pitrserver')),
            ],
            options={
                'db_table': 'pitr_recovery_points',
                'indexes': [models.Index(fields=['server', '-time'], name='pitr_recovery_points_time')],
                'constraints': [models.CheckConstraint(condition=models.Q(('kind__in', ['drop_table', 'truncate', 'drop_database'])), name='pitr_recovery_points_kind'), models.UniqueConstraint(fields=('server', 'timeline', 'stop_lsn', 'database_oid', 'relation_oid'), name='pitr_recovery_points_once')],
            },
        ),
        migrations.CreateModel(
            name='WalFile',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('timeline', models.IntegerField()),
                ('start_lsn', models.BigIntegerField()),
                ('end_lsn', models.BigIntegerField()),
                ('records_end_lsn', models.BigIntegerField(help_text='The end of the last whole record up to `end_lsn`.')),
                ('storage_key', models.TextField()),
                ('size', models.BigIntegerField(help_text='The stored size in bytes.')),
                ('sha256', models.CharField(max_length=64)),
                ('recipients', models.JSONField(default=list, help_text='The public keys that it is encrypted to.')),
                ('commits', models.IntegerField(default=0)),
                ('first_commit_at', models.DateTimeField(null=True)),
                ('last_commit_at', models.DateTimeField(null=True)),
                ('complete_until', models.DateTimeField(help_text='Every commit up to this time is before `records_end_lsn`.', null=True)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ('delete_after', models.DateTimeField(help_text='Set once it is superseded, expired, missing or corrupt. No window uses it then.', null=True)),
                ('server', models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, related_name='+', to='jobs.pitrserver')),
            ],
            options={
                'db_table': 'pitr_wal_files',
                'indexes': [models.Index(fields=['server', 'timeline', 'start_lsn'], name='pitr_wal_files_position'), models.Index(condition=models.Q(('delete_after__isnull', False)), fields=['delete_after'], name='pitr_wal_files_delete')],
                'constraints': [models.UniqueConstraint(fields=('server', 'storage_key'), name='pitr_wal_files_key')],
            },
        ),
        migrations.CreateModel(
            name='WalGap',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('detected_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ('reason', models.TextField()),
                ('server', models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, related_name='+', to='jobs.pitrserver')),
            ],
            options={
                'db_table': 'pitr_gaps',
                'indexes': [models.Index(fields=['server', 'detected_at'], name='pitr_gaps_server')],
            },
        ),
        migrations.CreateModel(
            name='WalTimeline',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('timeline', models.IntegerField()),
                ('history', models.TextField()),
                ('server', models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, related_name='+', to='jobs.pitrserver')),
            ],
            options={
                'db_table': 'pitr_timelines',
                'constraints': [models.UniqueConstraint(fields=('server', 'timeline'), name='pitr_timelines_number')],
            },
        ),
    ]
