"""Add API tokens, idempotency keys, backup labels and expiry, and the mark of configuration files."""

import django.contrib.postgres.fields
import django.db.models.deletion
import django.db.models.functions.datetime
import uuid
from django.conf import settings
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0030_admission'),
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.CreateModel(
            name='ApiToken',
            fields=[
                ('id', models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ('name', models.CharField(max_length=100)),
                ('sha256', models.CharField(editable=False, max_length=64, unique=True)),
                ('role', models.CharField(choices=[('viewer', 'Viewer'), ('backup', 'Start and watch backups'), ('operator', 'Operator'), ('admin', 'Admin')], max_length=20)),
                ('database_ids', django.contrib.postgres.fields.ArrayField(base_field=models.UUIDField(), help_text='NULL allows all databases.', null=True, size=None)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), editable=False)),
                ('expires_at', models.DateTimeField(null=True)),
                ('last_used_at', models.DateTimeField(editable=False, null=True)),
                ('revoked_at', models.DateTimeField(editable=False, null=True)),
            ],
            options={
                'verbose_name': 'API token',
                'db_table': 'api_tokens',
                'ordering': ['name'],
            },
        ),
        migrations.CreateModel(
            name='IdempotencyKey',
            fields=[
                ('id', models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ('key', models.CharField(max_length=255)),
                ('request_sha256', models.CharField(help_text='Detects reuse for another request.', max_length=64)),
                ('job_id', models.UUIDField(null=True)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), db_index=True, editable=False)),
            ],
            options={
                'db_table': 'api_idempotency_keys',
            },
        ),
        migrations.AddField(
            model_name='activityevent',
            name='token_name',
            field=models.TextField(db_default='', default='', help_text='The API token that was used, if any.'),
        ),
        migrations.AddField(
            model_name='backupjob',
            name='expires_at',
            field=models.DateTimeField(help_text='When it moves to the trash, unless pinned.', null=True),
        ),
        migrations.AddField(
            model_name='backupjob',
            name='label',
            field=models.CharField(blank=True, db_default='', default='', max_length=100),
        ),
        migrations.AddField(
            model_name='database',
            name='managed_by',
            field=models.TextField(db_default='', default='', editable=False, help_text='The name of the configuration file that defines this object, if any.'),
        ),
        migrations.AddField(
            model_name='notificationtarget',
            name='managed_by',
            field=models.TextField(db_default='', default='', editable=False, help_text='The name of the configuration file that defines this object, if any.'),
        ),
        migrations.AddField(
            model_name='storage',
            name='managed_by',
            field=models.TextField(db_default='', default='', editable=False, help_text='The name of the configuration file that defines this object, if any.'),
        ),
        migrations.AddIndex(
            model_name='backupjob',
            index=models.Index(condition=models.Q(('expires_at__isnull', False), ('trashed_at', None)), fields=['expires_at'], name='backup_jobs_expiring'),
        ),
        migrations.AddField(
            model_name='apitoken',
            name='user',
            field=models.ForeignKey(on_delete=django.db.models.deletion.CASCADE, to=settings.AUTH_USER_MODEL),
        ),
        migrations.AddField(
            model_name='idempotencykey',
            name='user',
            field=models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, to=settings.AUTH_USER_MODEL),
        ),
        migrations.AddConstraint(
            model_name='apitoken',
            constraint=models.CheckConstraint(condition=models.Q(('role__in', ['viewer', 'backup', 'operator', 'admin'])), name='api_tokens_role'),
        ),
        migrations.AddConstraint(
            model_name='apitoken',
            constraint=models.UniqueConstraint(condition=models.Q(('revoked_at', None)), fields=('user', 'name'), name='api_tokens_name_per_user'),
        ),
        migrations.AddConstraint(
            model_name='idempotencykey',
            constraint=models.UniqueConstraint(fields=('user', 'key'), name='api_idempotency_keys_per_user'),
        ),
    ]
