import django.contrib.postgres.fields
import django.core.validators
import django.db.models.deletion
import django.db.models.functions.datetime
from django.db import migrations, models

import jobs.models.queue

# Labels and help texts only. No SQL is run.
LABELS = [
    migrations.AlterModelOptions(
        name='notificationtarget',
        options={'ordering': ['name'], 'verbose_name': 'notification channel'},
    ),
    migrations.AlterField(
        model_name='backupcopy',
        name='begun_at',
        field=models.DateTimeField(help_text='For an additional copy, the earliest time its file may have been written.', null=True),
    ),
    migrations.AlterField(
        model_name='backupcopy',
        name='cleared_at',
        field=models.DateTimeField(help_text='When its files were removed. A write in flight may still arrive later.', null=True),
    ),
    migrations.AlterField(
        model_name='backupcopy',
        name='delete_after',
        field=models.DateTimeField(help_text='When the copy expires under a stricter retention policy. Reversible until then.', null=True),
    ),
    migrations.AlterField(
        model_name='backupcopy',
        name='locked_until',
        field=models.DateTimeField(help_text='The file cannot be deleted before this time.', null=True),
    ),
    migrations.AlterField(
        model_name='backupcopy',
        name='verified_at',
        field=models.DateTimeField(help_text='When the checksum was last verified.', null=True),
    ),
    migrations.AlterField(
        model_name='backupcopy',
        name='verify_after',
        field=models.DateTimeField(help_text='Until this time, verification is running or waiting for an unreachable storage.', null=True),
    ),
    migrations.AlterField(
        model_name='backupcopy',
        name='verify_error',
        field=models.TextField(db_default='', default='', help_text='Why verification failed.'),
    ),
    migrations.AlterField(
        model_name='backupcopy',
        name='verify_wanted',
        field=models.BooleanField(db_default=False, default=False, help_text='A user requested verification.'),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='alarm',
        field=django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), help_text='Anomalies compared with earlier backups, one sentence each.', null=True, size=None),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='alarm_holds',
        field=models.UUIDField(help_text='The backup that is pinned until the alert is acknowledged.', null=True),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='flags',
        field=models.JSONField(default=dict, help_text='The options as given, without defaults.'),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='head_sha256',
        field=models.CharField(help_text="The checksum of the start of an intact encrypted copy. Overrides the manifest's.", max_length=64, null=True),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='hearsay',
        field=models.BooleanField(db_default=False, default=False, help_text="The manifest was imported from a user's storage and is not trusted."),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='late',
        field=models.BooleanField(default=False, help_text='A catch-up run for a missed scheduled time.'),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='log',
        field=models.TextField(default='', help_text="The start and end of the client tools' stderr."),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='progress',
        field=models.JSONField(help_text='Phase, share (0 to 1), bytes, rate (bytes/s), ETA (s), table and any lock wait.', null=True),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='proof',
        field=models.CharField(choices=[('proven', 'Drill passed'), ('partly', 'Passed with gaps'), ('failed', 'Drill failed')], max_length=20, null=True, verbose_name='drill result'),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='restore_seconds',
        field=models.FloatField(help_text='The restore time in the last drill.', null=True),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='size',
        field=models.BigIntegerField(help_text='The stored size in bytes.', null=True),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='status',
        field=models.CharField(choices=[('pending', 'Queued'), ('running', 'Running'), ('completed', 'Completed'), ('failed', 'Failed'), ('cancelled', 'Cancelled')], default='pending', max_length=20),
    ),
    migrations.AlterField(
        model_name='backupjob',
        name='trashed_at',
        field=models.DateTimeField(help_text='When the backup was moved to the trash.', null=True),
    ),
    migrations.AlterField(
        model_name='database',
        name='bandwidth_limit',
        field=models.BigIntegerField(blank=True, help_text='Maximum backup rate, in bytes per second. Leave blank for no limit.', null=True, validators=[django.core.validators.MinValueValidator(1024)]),
    ),
    migrations.AlterField(
        model_name='database',
        name='ca_certificate',
        field=models.TextField(blank=True, default='', help_text="The CA that signed the server's certificate, in PEM format.", verbose_name='CA certificate'),
    ),
    migrations.AlterField(
        model_name='database',
        name='client_certificate',
        field=models.TextField(blank=True, default='', help_text='In PEM format.'),
    ),
    migrations.AlterField(
        model_name='database',
        name='max_duration',
        field=models.PositiveIntegerField(blank=True, help_text='In seconds. A dump that runs longer is stopped and fails. Leave blank for no limit.', null=True, validators=[django.core.validators.MinValueValidator(1)], verbose_name='backup timeout'),
    ),
    migrations.AlterField(
        model_name='database',
        name='max_parallel',
        field=models.PositiveIntegerField(blank=True, help_text='Maximum number of concurrent dumps on this server. Leave blank for no limit.', null=True, validators=[django.core.validators.MinValueValidator(1)], verbose_name='concurrency limit'),
    ),
    migrations.AlterField(
        model_name='database',
        name='protected',
        field=models.BooleanField(default=False, help_text='Block all restores and migrations into this database.'),
    ),
    migrations.AlterField(
        model_name='database',
        name='sslmode',
        field=models.CharField(blank=True, choices=[('', 'Default (from the URL)'), ('disable', 'disable: no TLS'), ('prefer', 'prefer: TLS if the server supports it'), ('require', 'require: TLS without certificate verification'), ('verify-ca', 'verify-ca: TLS, verify the certificate'), ('verify-full', 'verify-full: TLS, verify the certificate and host name')], default='', max_length=20, verbose_name='TLS mode'),
    ),
    migrations.AlterField(
        model_name='database',
        name='storage',
        field=models.ForeignKey(blank=True, help_text="The storage for this database's backups. Leave blank to use the default storage.", null=True, on_delete=django.db.models.deletion.PROTECT, to='jobs.storage'),
    ),
    migrations.AlterField(
        model_name='database',
        name='watch',
        field=models.BooleanField(default=False, help_text='Add new databases on this server automatically.', verbose_name='auto-discovery'),
    ),
    migrations.AlterField(
        model_name='instance',
        name='notified_until',
        field=models.DateTimeField(help_text='Jobs that ended before this time have been checked for notifications.', null=True),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='changing',
        field=models.BooleanField(db_default=False, default=False, help_text='Set from the start of an undo or drop until its outcome is known.'),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='flags',
        field=models.JSONField(default=dict, help_text='The options as given, without defaults.'),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='kept_name',
        field=models.TextField(help_text='The current name of the previous database.', null=True),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='landed_oid',
        field=models.BigIntegerField(help_text='The OID of the restored database, recorded before it is renamed.', null=True),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='log',
        field=models.TextField(default='', help_text="The start and end of the client tools' stderr."),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='mode',
        field=models.CharField(default='', help_text='new, empty, replace, existing or drill.', max_length=20),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='progress',
        field=models.JSONField(help_text='Phase, share (0 to 1), bytes, rate (bytes/s), ETA (s), table and any lock wait.', null=True),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='size',
        field=models.BigIntegerField(help_text='Bytes transferred from source to target.', null=True),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='status',
        field=models.CharField(choices=[('pending', 'Queued'), ('running', 'Running'), ('completed', 'Completed'), ('failed', 'Failed'), ('cancelled', 'Cancelled')], default='pending', max_length=20),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='target_name',
        field=models.TextField(default='', help_text='The name of the target database in PostgreSQL.'),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='temporary_name',
        field=models.TextField(help_text='The name of the temporary database, until it is known to be gone.', null=True),
    ),
    migrations.AlterField(
        model_name='migrationjob',
        name='touched_at',
        field=models.DateTimeField(help_text='When the job began making changes to the target that cannot be rolled back.', null=True),
    ),
    migrations.AlterField(
        model_name='notification',
        name='at',
        field=models.DateTimeField(help_text='When the event occurred.'),
    ),
    migrations.AlterField(
        model_name='notification',
        name='kind',
        field=models.CharField(choices=[('failed', 'a backup, restore, migration or drill fails'), ('shrunk', 'a backup contains much less data than earlier ones'), ('overdue', 'a schedule is overdue or cannot run'), ('recovered', 'a problem is resolved'), ('no_worker', 'no worker is online to run jobs or schedules'), ('storage', 'a storage is unhealthy or copies to it are delayed'), ('success', 'a backup, restore or migration succeeds')], max_length=20),
    ),
    migrations.AlterField(
        model_name='notification',
        name='next_attempt_at',
        field=models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), help_text='NULL once delivered or abandoned.', null=True),
    ),
    migrations.AlterField(
        model_name='notificationtarget',
        name='channel',
        field=models.CharField(choices=[('email', 'Email'), ('webhook', 'Signed webhook'), ('apprise', 'Apprise (chat, push and other services)')], default='email', max_length=20),
    ),
    migrations.AlterField(
        model_name='notificationtarget',
        name='proven_at',
        field=models.DateTimeField(editable=False, help_text='When the first notification was delivered.', null=True),
    ),
    migrations.AlterField(
        model_name='origin',
        name='restored_at',
        field=models.DateTimeField(help_text='When the restore was detected.', null=True),
    ),
    migrations.AlterField(
        model_name='origin',
        name='written_by',
        field=models.TextField(help_text='The transaction that wrote this row. It equals xmin unless the row was restored.'),
    ),
    migrations.AlterField(
        model_name='queuedjob',
        name='claim_id',
        field=models.UUIDField(help_text='The ID of the current claim, which is never reused.', null=True),
    ),
    migrations.AlterField(
        model_name='queuedjob',
        name='payload',
        field=models.JSONField(decoder=jobs.models.queue.Readable, default=dict, help_text='IDs and options, never secrets.'),
    ),
    migrations.AlterField(
        model_name='queuedjob',
        name='sealed_key',
        field=models.TextField(db_default='', default='', help_text='Private age keys for this job, deleted when it ends.'),
    ),
    migrations.AlterField(
        model_name='queuedjob',
        name='stalls',
        field=models.IntegerField(default=0, verbose_name='heartbeat timeouts'),
    ),
    migrations.AlterField(
        model_name='queuedjob',
        name='status',
        field=models.CharField(choices=[('pending', 'Queued'), ('active', 'Running'), ('completed', 'Completed'), ('failed', 'Failed'), ('cancelled', 'Cancelled')], default='pending', max_length=20),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='changing',
        field=models.BooleanField(db_default=False, default=False, help_text='Set from the start of an undo or drop until its outcome is known.'),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='flags',
        field=models.JSONField(default=dict, help_text='The options as given, without defaults.'),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='kept_name',
        field=models.TextField(help_text='The current name of the previous database.', null=True),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='landed_oid',
        field=models.BigIntegerField(help_text='The OID of the restored database, recorded before it is renamed.', null=True),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='log',
        field=models.TextField(default='', help_text="The start and end of the client tools' stderr."),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='mode',
        field=models.CharField(default='', help_text='new, empty, replace, existing or drill.', max_length=20),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='progress',
        field=models.JSONField(help_text='Phase, share (0 to 1), bytes, rate (bytes/s), ETA (s), table and any lock wait.', null=True),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='proof',
        field=models.CharField(choices=[('proven', 'Drill passed'), ('partly', 'Passed with gaps'), ('failed', 'Drill failed')], help_text='The drill result, if there is one.', max_length=20, null=True, verbose_name='drill result'),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='status',
        field=models.CharField(choices=[('pending', 'Queued'), ('running', 'Running'), ('completed', 'Completed'), ('failed', 'Failed'), ('cancelled', 'Cancelled')], default='pending', max_length=20),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='target_name',
        field=models.TextField(default='', help_text='The name of the target database in PostgreSQL.'),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='temporary_name',
        field=models.TextField(help_text='The name of the temporary database, until it is known to be gone.', null=True),
    ),
    migrations.AlterField(
        model_name='restorejob',
        name='touched_at',
        field=models.DateTimeField(help_text='When the job began making changes to the target that cannot be rolled back.', null=True),
    ),
    migrations.AlterField(
        model_name='storage',
        name='access_key_id',
        field=models.CharField(blank=True, default='', max_length=255, verbose_name='access key ID'),
    ),
    migrations.AlterField(
        model_name='storage',
        name='endpoint',
        field=models.CharField(blank=True, default='', help_text='Leave blank for Amazon S3.', max_length=500, validators=[django.core.validators.URLValidator(['http', 'https'])]),
    ),
    migrations.AlterField(
        model_name='storage',
        name='folder',
        field=models.TextField(blank=True, default='', verbose_name='directory'),
    ),
    migrations.AlterField(
        model_name='storage',
        name='force_path_style',
        field=models.BooleanField(default=True, verbose_name='path-style URLs'),
    ),
    migrations.AlterField(
        model_name='storage',
        name='home',
        field=models.CharField(db_default='', default='', editable=False, help_text='The PGBR_HOME that contains the directory. Blank if all hosts share it.', max_length=300),
    ),
    migrations.AlterField(
        model_name='storage',
        name='kind',
        field=models.CharField(choices=[('folder', 'Local directory'), ('s3', 'S3-compatible')], default='s3', max_length=20),
    ),
    migrations.AlterField(
        model_name='storage',
        name='origin',
        field=models.CharField(choices=[('built_in', 'built-in'), ('environment', 'from the environment'), ('saved', 'added by a user')], default='saved', editable=False, max_length=20),
    ),
    migrations.AlterField(
        model_name='storage',
        name='seal_to',
        field=models.TextField(blank=True, db_default='', default='', editable=False, help_text='Public age keys, one per line. New backups in this storage are encrypted to them.', verbose_name='encryption recipients'),
    ),
    migrations.AlterField(
        model_name='storage',
        name='sealed_keys',
        field=models.TextField(blank=True, db_default='', default='', editable=False, help_text='Private age keys stored by pgbr, one per line.'),
    ),
    migrations.AlterField(
        model_name='storage',
        name='wiped_at',
        field=models.DateTimeField(blank=True, editable=False, help_text='When the owner deleted all account data. The row is deleted with its last file.', null=True),
    ),
    migrations.AlterField(
        model_name='timelineline',
        name='event',
        field=models.CharField(choices=[('enqueued', 'Queued'), ('claimed', 'Started'), ('stalled', 'Heartbeat timed out'), ('handed_back', 'Requeued'), ('retry', 'Failed, will be retried'), ('cancel_requested', 'Cancellation requested'), ('completed', 'Completed'), ('failed', 'Failed'), ('cancelled', 'Cancelled'), ('adopted', 'Imported')], max_length=30),
    ),
    migrations.AlterField(
        model_name='upload',
        name='facts',
        field=models.JSONField(help_text='The format, compression, versions and a description.', null=True),
    ),
    migrations.AlterField(
        model_name='upload',
        name='keep_until',
        field=models.DateTimeField(help_text='When the upload expires. Blank if it never does.', null=True),
    ),
    migrations.AlterField(
        model_name='upload',
        name='sealed_key',
        field=models.TextField(db_default='', default='', help_text='The private age key, if pgbr encrypted the upload.'),
    ),
    migrations.AlterField(
        model_name='usagesample',
        name='bytes',
        field=models.BigIntegerField(help_text='The size of all stored copies, including those in the trash.'),
    ),
    migrations.AlterField(
        model_name='workerprocess',
        name='client_majors',
        field=models.JSONField(default=list, help_text='The major versions of its PostgreSQL client tools.'),
    ),
    migrations.AlterField(
        model_name='workerprocess',
        name='name',
        field=models.CharField(help_text='The value of locked_by in its jobs.', max_length=200, unique=True),
    ),
]


class Migration(migrations.Migration):
    dependencies = [("jobs", "0027_failed_statements")]

    operations = [migrations.SeparateDatabaseAndState(state_operations=LABELS)]
