"""The `doctor` check of single sign-on."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import urlsplit

from allauth.socialaccount.models import SocialAccount
from django.conf import settings
from django.http.request import validate_host  # noqa: TID251  # It only compares names.

from dashboard.accounts.sso import users
from dashboard.accounts.sso.identity import ProviderError
from dashboard.health.doctor.finding import failed, ok, warning
from jobs.runtime.finding import Finding

SUBJECT = "single sign-on"


def check_sso() -> Iterator[Finding]:
    oidc = settings.OIDC
    if not oidc.issuer:
        if oidc.client_id:
            remedy = "Set OIDC_ISSUER to the provider's URL, or unset OIDC_CLIENT_ID."
            yield warning(SUBJECT, "It is off, because OIDC_CLIENT_ID is set without OIDC_ISSUER.", remedy)
        return
    yield _check_provider()
    host = urlsplit(settings.BASE_URL).hostname or ""
    if not validate_host(f"[{host}]" if ":" in host else host, settings.ALLOWED_HOSTS):
        message = f"The provider sends users back to {settings.BASE_URL}, which is not in ALLOWED_HOSTS."
        yield failed(SUBJECT, message, "Set BASE_URL to the address at which users open pgbr.")
    for name in sorted({rule.team for rule in oidc.teams if users.find_team(rule.team) is None}):
        message = f"OIDC_GROUP_TEAMS names the team {name!r}, which does not exist."
        yield warning(SUBJECT, message, "Create the team, or correct the variable.")
    linked = SocialAccount.objects.filter(provider=oidc.issuer).values("user_id")
    if stranded := SocialAccount.objects.filter(user__is_active=True).exclude(user_id__in=linked).first():
        message = f"Some users, such as {stranded.user}, are linked only to the issuer {stranded.provider}."
        yield warning(SUBJECT, message, "Restore OIDC_ISSUER, or have them link their users again.")


def _check_provider() -> Finding:
    from dashboard.accounts.sso import protocol

    try:
        protocol.signing_keys(protocol.discover())
    except ProviderError as error:
        return failed(SUBJECT, str(error), "Check the provider and OIDC_ISSUER. Passwords still work.")
    sign_up = "open to the allowed domains and groups" if settings.OIDC.has_rules else "closed"
    issuer, url = settings.OIDC.issuer, protocol.redirect_url()
    return ok(SUBJECT, f"{issuer} answers. The redirect URL is {url}. Sign-up is {sign_up}.")
