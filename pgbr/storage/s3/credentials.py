"""The host's own AWS credentials, for the storages that a superuser has set to use them.

This is the only code that looks for ambient credentials, and the only code that may contact a metadata
service. Its addresses come from the process's environment, never from a storage's settings.
"""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING, Any

from pgbr.storage.base import StoreError

if TYPE_CHECKING:
    from botocore.credentials import ReadOnlyCredentials

STS_SECONDS = 10
METADATA_ATTEMPTS = 3  # Each takes up to a second.
NOT_FOUND = (
    "this host has no AWS credentials. Attach an IAM role to every host that runs pgbr, or give the storage "
    "an access key. In a container on EC2, set the instance's metadata hop limit to 2."
)


class NoCredentials(StoreError):
    """The host's credentials are unavailable. The message is a clause that needs the storage's name."""


class InstanceCredentials:
    """Credentials from botocore's default chain, which a client asks for before it signs each request.

    They are looked up on first use, and botocore renews temporary ones before they expire.
    """

    def __init__(self, region: str) -> None:
        self._region = region
        self._lock = threading.Lock()
        self._source: Any = None
        self._have_worked = False

    def get_frozen_credentials(self) -> ReadOnlyCredentials:
        """Return the current key, secret and token. Raise `NoCredentials`."""
        try:
            with self._lock:
                source = self._source = self._source or self._find_source()
            current: ReadOnlyCredentials | None = source and source.get_frozen_credentials()
        except Exception as error:  # noqa: BLE001  # Providers pass on whatever a bad file or response raises.
            if not self._have_worked:
                self._source = None  # botocore would repeat this error for some seconds.
            raise self._translate(error) from None
        if current is None:
            raise NoCredentials(NOT_FOUND, transient=self._have_worked)
        self._have_worked = True
        return current

    def replace(self, rejected: ReadOnlyCredentials) -> bool:
        """Look the credentials up again after the storage rejected them. Return whether they changed."""
        with self._lock:
            self._source = None
        try:
            return self.get_frozen_credentials() != rejected
        except NoCredentials as error:
            return error.transient

    def _find_source(self) -> Any:
        from botocore.config import Config
        from botocore.credentials import create_credential_resolver
        from botocore.session import Session

        session = Session()
        session.set_default_client_config(
            Config(connect_timeout=STS_SECONDS, read_timeout=STS_SECONDS, retries={"total_max_attempts": 2})
        )
        if "AWS_METADATA_SERVICE_NUM_ATTEMPTS" not in os.environ:
            session.set_config_variable("metadata_service_num_attempts", METADATA_ATTEMPTS)
        region = os.environ.get("AWS_REGION") or session.get_config_variable("region") or self._region
        return create_credential_resolver(session, region_name=region).load_credentials()

    def _translate(self, error: Exception) -> NoCredentials:
        """Name the cause without quoting a provider's response, which could contain a token."""
        from botocore import exceptions

        transient = self._have_worked  # An upload outlasts an outage of the provider.
        if isinstance(error, exceptions.ClientError):
            cause = f"STS answered {str(error.response.get('Error', {}).get('Code'))[:100]}"
            transient |= error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0) >= 500
        elif isinstance(error, exceptions.CredentialRetrievalError):
            cause = f"the {error.kwargs.get('provider')} provider failed"
        elif isinstance(error, exceptions.ConnectionError | exceptions.HTTPClientError):
            cause, transient = "their provider is unreachable", True
        elif isinstance(error, exceptions.BotoCoreError | OSError):
            cause = str(error).rstrip(".")
        else:
            cause = "their provider's settings or response are invalid"
        return NoCredentials(
            f"this host's AWS credentials are unavailable ({cause}). Check the host's IAM role and pgbr's "
            "AWS_ variables.",
            transient=transient,
        )
