import django.core.validators
from django.db import migrations, models


class Migration(migrations.Migration):

    dependencies = [
        ('jobs', '0028_plain_labels'),
    ]

    operations = [
        migrations.AddField(
            model_name='backupcopy',
            name='hidden',
            field=models.BooleanField(db_default=False, default=False, help_text='A delete marker hides the file, which is still readable.'),
        ),
        migrations.AddField(
            model_name='storage',
            name='ca_certificate',
            field=models.TextField(blank=True, db_default='', default='', verbose_name='CA certificate'),
        ),
        migrations.AddField(
            model_name='storage',
            name='max_parts',
            field=models.IntegerField(blank=True, null=True, validators=[django.core.validators.MinValueValidator(100), django.core.validators.MaxValueValidator(10000)], verbose_name='maximum parts per upload'),
        ),
    ]
