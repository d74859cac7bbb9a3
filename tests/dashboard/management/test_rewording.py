"""Rewording a message changes no behaviour."""

from contextlib import suppress
from unittest.mock import Mock

import pytest

from dashboard.health.doctor.ssh import sftp_advice
from dashboard.management.results import format_warning
from dashboard.management.ssh_options import suggest_key_line
from jobs.models import Database, Storage
from pgbr.postgres.client.errors import TunnelFailed, TunnelNotAuthorized
from pgbr.storage.base import StoreError
from pgbr.util.ssh import errors


@pytest.mark.parametrize(
    ("error", "is_suggested"),
    [(TunnelNotAuthorized("No entry."), True), (TunnelFailed("authorized_keys.test is unreachable."), False)],
)
def test_key_line_is_suggested_by_the_class_of_the_error(monkeypatch, error, is_suggested):
    monkeypatch.setattr("dashboard.management.ssh_options.tunnel_key_line", lambda _: "the line")
    caller = Mock()
    with suppress(TunnelFailed), suggest_key_line(caller, Database(ssh="ada@gate")):
        raise error
    assert caller.print_notice.called == is_suggested


@pytest.mark.parametrize(
    ("cause", "advice"),
    [
        (errors.KeyRejected, "authorized_keys"),
        (errors.PasswordRejected, "--ssh-password-file"),
        (errors.SftpUnavailable, "Subsystem sftp"),
        (errors.HostKeyMismatch, "--unset ssh-host-key"),
        (errors.SshUnreachable, "sshd is running"),
        (errors.SshFailed, "until you fix this"),
    ],
)
def test_doctor_chooses_its_ssh_advice_by_the_cause_of_the_error(cause, advice):
    error = StoreError("Other words.")
    error.__cause__ = cause("Other words.")
    assert advice in sftp_advice(Storage(name="nas", ssh="ada@gate"))(error)


def test_access_report_that_an_earlier_release_stored_keeps_its_lines():
    stored = "Access check: web lost access.\nGRANT SELECT ON t TO web;"
    assert format_warning(stored).splitlines()[1] == "    GRANT SELECT ON t TO web;"
