"""The storage test of a bucket whose locks pgbr extends."""

import hashlib
from base64 import b64encode
from datetime import timedelta

import pytest
from botocore.httpsession import URLLib3Session

from dashboard.health.doctor.connectivity import _prepare_storage_check
from jobs.access.secrets import encrypt
from jobs.models import Storage
from tests import s3server
from tests.dashboard.management.conftest import call as call
from tests.jobs.catalog.importing.conftest import root as root

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("root")]


def test_the_probe_is_extended_by_seconds_with_content_md5(bucket, call, monkeypatch):
    sent, send = [], URLLib3Session.send

    def record(session, request):
        if request.method == "PUT" and "retention" in request.url:
            sent.append(request)
        return send(session, request)

    monkeypatch.setattr(URLLib3Session, "send", record)
    said = call("edit_storage", bucket.storage.name, "--extend-locks")
    assert said.code == 0, said.err

    (probe,) = bucket.s3.list_object_versions(Bucket=bucket.name)["Versions"]
    added = bucket.until(probe["Key"], probe["VersionId"]) - probe["LastModified"] - timedelta(days=2)
    assert timedelta(seconds=2) < added < timedelta(minutes=1)
    (request,) = sent
    digest = hashlib.md5(request.body, usedforsecurity=False).digest()
    assert request.headers["Content-MD5"] == b64encode(digest)


def test_a_key_that_may_not_extend_locks_fails_the_test(bucket, call):
    key, rows = s3server.NO_EXTEND, Storage.objects.filter(pk=bucket.storage.pk)
    rows.update(access_key_id=key.access_key, sealed_secret=encrypt(key.secret_key))
    assert "s3:PutObjectRetention" in _prepare_storage_check(rows.get())().text

    rows.update(extend_locks=False)
    said = call("edit_storage", bucket.storage.name, "--extend-locks")
    assert "cannot extend the lock: access is denied" in said.err
    assert not rows.get().extend_locks


def test_a_bucket_without_a_default_retention_fails_the_test(s3_storage, call):
    said = call("edit_storage", s3_storage.name, "--extend-locks")
    assert "no default retention" in said.err
    assert not Storage.objects.get(pk=s3_storage.pk).extend_locks
