import django.db.models.deletion
import django.db.models.functions.datetime
import uuid
from django.conf import settings
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0033_pitr_foreign_keys'),
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.CreateModel(
            name='Membership',
            fields=[
                ('id', models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ('role', models.CharField(choices=[('viewer', 'Viewer'), ('operator', 'Operator'), ('admin', 'Admin')], max_length=20)),
                ('from_sso', models.BooleanField(default=False, help_text="Follows the member's groups at each login.")),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), editable=False)),
            ],
            options={
                'db_table': 'team_memberships',
            },
        ),
        migrations.CreateModel(
            name='SecondFactor',
            fields=[
                ('user', models.OneToOneField(on_delete=django.db.models.deletion.CASCADE, primary_key=True, related_name='second_factor', serialize=False, to=settings.AUTH_USER_MODEL)),
                ('sealed_secret', models.TextField()),
                ('sealed_recovery_codes', models.TextField(help_text='The unused codes, separated by spaces.')),
                ('last_step', models.BigIntegerField(default=0, help_text='The time step of the last accepted code.')),
                ('failures', models.IntegerField(default=0, help_text='Wrong codes since the last correct one.')),
                ('locked_until', models.DateTimeField(null=True)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), editable=False)),
            ],
            options={
                'db_table': 'second_factors',
            },
        ),
        migrations.CreateModel(
            name='Team',
            fields=[
                ('id', models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ('managed_by', models.TextField(db_default='', default='', editable=False, help_text='The name of the configuration file that defines this object, if any.')),
                ('name', models.CharField(max_length=100, unique=True)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), editable=False)),
            ],
            options={
                'db_table': 'teams',
                'ordering': ['name'],
            },
        ),
        migrations.RemoveConstraint(
            model_name='storage',
            name='storages_kind',
        ),
        migrations.AddField(
            model_name='apitoken',
            name='member',
            field=models.ForeignKey(null=True, on_delete=django.db.models.deletion.CASCADE, related_name='+', to=settings.AUTH_USER_MODEL),
        ),
        migrations.AddField(
            model_name='database',
            name='sealed_ssh_key',
            field=models.TextField(blank=True, db_default='', default=''),
        ),
        migrations.AddField(
            model_name='database',
            name='ssh',
            field=models.CharField(blank=True, db_default='', default='', help_text='USER@HOST[:PORT]', max_length=400, verbose_name='SSH server'),
        ),
        migrations.AddField(
            model_name='database',
            name='ssh_host_key',
            field=models.TextField(blank=True, db_default='', default='', verbose_name='SSH host key'),
        ),
        migrations.AddField(
            model_name='storage',
            name='instance_credentials',
            field=models.BooleanField(db_default=False, default=False, verbose_name="use this host's AWS credentials"),
        ),
        migrations.AddField(
            model_name='storage',
            name='kms_key_id',
            field=models.CharField(blank=True, db_default='', default='', max_length=2048, verbose_name='KMS key'),
        ),
        migrations.AddField(
            model_name='storage',
            name='ssh',
            field=models.CharField(blank=True, db_default='', default='', help_text='USER@HOST[:PORT]', max_length=400, verbose_name='SSH server'),
        ),
        migrations.AddField(
            model_name='storage',
            name='ssh_host_key',
            field=models.TextField(blank=True, db_default='', default='', verbose_name='SSH host key'),
        ),
        migrations.AddField(
            model_name='storage',
            name='storage_class',
            field=models.CharField(blank=True, db_default='', default='', max_length=40),
        ),
        migrations.AlterField(
            model_name='storage',
            name='kind',
            field=models.CharField(choices=[('folder', 'Local directory'), ('s3', 'S3-compatible'), ('sftp', 'SFTP'), ('azure', 'Azure Blob Storage')], default='s3', max_length=20),
        ),
        migrations.AddConstraint(
            model_name='storage',
            constraint=models.CheckConstraint(condition=models.Q(('kind__in', ['folder', 's3', 'sftp', 'azure'])), name='storages_kind'),
        ),
        migrations.AddField(
            model_name='membership',
            name='member',
            field=models.ForeignKey(on_delete=django.db.models.deletion.CASCADE, related_name='memberships', to=settings.AUTH_USER_MODEL),
        ),
        migrations.AddField(
            model_name='team',
            name='account',
            field=models.OneToOneField(on_delete=django.db.models.deletion.CASCADE, related_name='team', to=settings.AUTH_USER_MODEL),
        ),
        migrations.AddField(
            model_name='membership',
            name='team',
            field=models.ForeignKey(db_index=False, on_delete=django.db.models.deletion.CASCADE, related_name='memberships', to='jobs.team'),
        ),
        migrations.AddConstraint(
            model_name='membership',
            constraint=models.CheckConstraint(condition=models.Q(('role__in', ['viewer', 'operator', 'admin'])), name='team_memberships_role'),
        ),
        migrations.AddConstraint(
            model_name='membership',
            constraint=models.UniqueConstraint(fields=('team', 'member'), name='team_memberships_once'),
        ),
    ]
