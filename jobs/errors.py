"""Exceptions that services raise to refuse a request, with messages meant for the user."""

from collections.abc import Iterator
from contextlib import contextmanager

from pgbr.postgres.client.mask import mask_secrets, passwords_in_arguments


class ServiceError(Exception):
    """The request cannot be fulfilled. The message gives the reason and the remedy."""


class NotFound(ServiceError):
    """The object does not exist or belongs to another user. The two cases look the same."""

    def __init__(self, message: str) -> None:
        # The message repeats the name, which may be a URL that was given by mistake.
        super().__init__(mask_secrets(message, passwords_in_arguments(message.split())))


class AmbiguousName(NotFound):
    """Several users have an object of this name. `problem` is the message without its advice."""

    def __init__(self, problem: str, advice: str) -> None:
        super().__init__(f"{problem} {advice}")
        self.problem = problem


class Forbidden(ServiceError):
    """The user may see the object, but their role does not permit the action."""


class Conflict(ServiceError):
    """The request is valid, but the object's current state does not allow it."""


class ConfirmationRequired(ServiceError):
    """The change destroys data, so the user must first repeat `name`. Each interface asks in its own way.

    `what` describes the consequence, without a final full stop.
    """

    def __init__(self, what: str, name: str, advice: str = "") -> None:
        super().__init__(f"{what}. {advice or f'Type {name} to confirm.'}")
        self.what, self.name = what, name


class InvalidValue(ServiceError):
    """One setting is invalid. `field` is its public name, with dots for nested ones, such as `keep.daily`."""

    def __init__(self, field: str, message: str) -> None:
        super().__init__(message)
        self.field = field


class EncryptionWouldEnd(InvalidValue):
    """With the storage in the setting `field`, data that is encrypted today would be stored unencrypted."""

    def __init__(self, field: str, what: str) -> None:
        advice = "Choose an encrypted storage, or use `--accept unencrypted`."
        super().__init__(field, f"{what} would be stored unencrypted. {advice}")


@contextmanager
def as_invalid_value(field: str, *kinds: type[Exception]) -> Iterator[None]:
    """Raise any of `kinds` in the block as an `InvalidValue` of the setting `field`."""
    try:
        yield
    except kinds as error:
        raise InvalidValue(field, str(error)) from error
