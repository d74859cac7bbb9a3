from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0044_unsafe_incrementals'),
    ]

    operations = [
        migrations.AddField(
            model_name='restorejob',
            name='scrubbed_at',
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name='restorejob',
            name='scrubbed_oid',
            field=models.BigIntegerField(null=True),
        ),
    ]
