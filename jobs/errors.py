"""Exceptions that services raise to refuse a request, with messages meant for the user."""


class ServiceError(Exception):
    """The request cannot be fulfilled. The message gives the reason and the remedy."""


class NotFound(ServiceError):
    """The object does not exist or belongs to another user. The two cases look the same."""


class Forbidden(ServiceError):
    """The user may see the object, but their role does not permit the action."""
