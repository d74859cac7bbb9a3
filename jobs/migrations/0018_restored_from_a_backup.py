"""Add the table that detects whether the metadata database was restored from a backup."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0017_adopted'),
    ]

    operations = [
        migrations.CreateModel(
            name='Origin',
            fields=[
                ('only', models.BooleanField(default=True, primary_key=True, serialize=False)),
                ('written_by', models.TextField(help_text='The transaction that wrote this row: its xmin, unless it came out of a dump.')),
                ('restored_at', models.DateTimeField(help_text='When it was noticed that it did.', null=True)),
            ],
            options={
                'db_table': 'origin',
                'constraints': [models.CheckConstraint(condition=models.Q(('only', True)), name='origin_only_one')],
            },
        ),
    ]
