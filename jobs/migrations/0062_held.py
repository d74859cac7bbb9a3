from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0061_risks'),
    ]

    operations = [
        migrations.AddField(
            model_name='restorejob',
            name='held',
            field=models.JSONField(help_text='Set if a risk stopped the job, and its loaded database is held.', null=True),
        ),
    ]
