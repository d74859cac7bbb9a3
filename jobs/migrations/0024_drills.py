"""Add the results of restore drills."""

from django.db import migrations, models

PROOFS = [('proven', 'Proven'), ('partly', 'Partly'), ('failed', 'Failed')]


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0023_seal'),
    ]

    operations = [
        migrations.AddField(
            model_name='backupjob',
            name='proof',
            field=models.CharField(choices=PROOFS, max_length=20, null=True),
        ),
        migrations.AddField(
            model_name='backupjob',
            name='proof_at',
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name='backupjob',
            name='restore_seconds',
            field=models.FloatField(help_text='How long it took to restore in that drill.', null=True),
        ),
        migrations.AddField(
            model_name='restorejob',
            name='proof',
            field=models.CharField(choices=PROOFS, help_text='What a drill found; empty: nothing.', max_length=20, null=True),
        ),
        migrations.AddIndex(
            model_name='backupjob',
            index=models.Index(models.F('database'), models.OrderBy(models.F('completed_at'), descending=True), condition=models.Q(('proof__isnull', False)), name='backup_jobs_proof'),
        ),
        migrations.AlterField(
            model_name='migrationjob',
            name='mode',
            field=models.CharField(default='', help_text='new, empty, replace, existing, or drill.', max_length=20),
        ),
        migrations.AlterField(
            model_name='restorejob',
            name='mode',
            field=models.CharField(default='', help_text='new, empty, replace, existing, or drill.', max_length=20),
        ),
    ]
