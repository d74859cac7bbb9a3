"""Mark the schedules that a configuration file defines."""

from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('schedules', '0009_plain_labels'),
    ]

    operations = [
        migrations.AddField(
            model_name='schedule',
            name='managed_by',
            field=models.TextField(db_default='', default='', editable=False, help_text='The name of the configuration file that defines this object, if any.'),
        ),
    ]
