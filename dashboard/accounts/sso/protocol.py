"""The authorization code flow. allauth provides the state, PKCE and the code exchange.

allauth's own callback is not used, because it trusts any issuer that the discovery document names, accepts a
response without an ID token, checks neither signature nor nonce, takes the subject from the UserInfo
response, and keeps the ID token in the session.

Import this module only when it is needed: it loads requests and PyJWT.
"""

from __future__ import annotations

import re
import secrets
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any
from urllib.parse import parse_qsl, quote, urljoin

import jwt
import requests
from allauth.socialaccount.adapter import get_adapter
from allauth.socialaccount.models import SocialApp
from allauth.socialaccount.providers.oauth2.client import OAuth2Error
from allauth.socialaccount.providers.openid_connect.provider import OpenIDConnectProvider
from allauth.socialaccount.providers.openid_connect.views import OpenIDConnectOAuth2Adapter
from django.conf import settings
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest
from django.urls import reverse
from jwt.algorithms import OKPAlgorithm

from dashboard.accounts.sso.identity import Claims, Identity, ProviderError, SsoError, identity_from
from pgbr.oidc import DISCOVERY_PATH, is_secure_url

CLOCK_SKEW_SECONDS = 60
JWE_SEPARATORS = 4  # An encrypted token has five parts, and a signed one three.
ENDPOINTS = ("authorization_endpoint", "token_endpoint", "jwks_uri")
EDDSA = ("EdDSA", "Ed25519", "Ed448")  # RFC 9864 names the algorithm after its curve.
ALGORITHMS = (*(f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512)), *EDDSA)
# The error codes of RFC 6749 and OpenID Connect. Other text could be a secret, or chosen by a link's author.
ERROR_CODE = re.compile(
    r"\b(invalid_(request|client|grant|scope)|unauthorized_client|unsupported_(grant|response)_type"
    r"|access_denied|server_error|temporarily_unavailable|(login|consent|interaction)_required)\b"
)
ADVICE = {
    "access_denied": "The login was cancelled, or your account is not assigned to pgbr at the provider.",
    "invalid_client": "Check OIDC_CLIENT_ID and OIDC_CLIENT_SECRET.",
    "unauthorized_client": "Check OIDC_CLIENT_ID and OIDC_CLIENT_SECRET.",
    "invalid_grant": "The code has expired or was already used. Log in again.",
    "invalid_scope": "Check OIDC_SCOPES.",
}
TOKEN_PROBLEMS: dict[type[Exception], str] = {
    jwt.InvalidIssuerError: "comes from another issuer. Check OIDC_ISSUER",
    jwt.InvalidAudienceError: "is meant for another client. Check OIDC_CLIENT_ID",
    jwt.ExpiredSignatureError: "has expired. Check the clocks of pgbr's host and the provider",
    jwt.ImmatureSignatureError: "is not valid yet. Check the clocks of pgbr's host and the provider",
    jwt.InvalidSignatureError: "is not signed with one of the provider's keys",
    jwt.InvalidAlgorithmError: (
        "is not signed with a supported public key algorithm. Select RS256 at the provider"
    ),
}

for _name in EDDSA:
    with suppress(ValueError):  # PyJWT already knows the name.
        jwt.register_algorithm(_name, OKPAlgorithm())


@dataclass(frozen=True)
class Result:
    """A completed flow. `link_to` is the id of the user who started it to link their account, if any."""

    identity: Identity
    next_url: str | None
    link_to: int | None


class _Adapter(OpenIDConnectOAuth2Adapter):  # type: ignore[misc]  # allauth has no types
    @cached_property
    def openid_config(self) -> Claims:
        return discover()

    @property
    def authorize_url(self) -> str:
        """Return the endpoint without its query, because allauth would append a second question mark."""
        return str(self.openid_config["authorization_endpoint"]).partition("?")[0]

    @property
    def basic_auth(self) -> bool:
        methods = self.openid_config.get("token_endpoint_auth_methods_supported")
        takes_post = isinstance(methods, list) and "client_secret_post" in methods
        return bool(settings.OIDC.client_secret) and not takes_post

    def get_callback_url(self, *_: Any) -> str:
        return redirect_url()


class _Provider(OpenIDConnectProvider):  # type: ignore[misc]
    def __init__(self, request: HttpRequest) -> None:
        oidc = settings.OIDC
        app = SocialApp(
            provider=self.id,
            provider_id=oidc.issuer,
            client_id=oidc.client_id,
            secret=oidc.client_secret,
            settings={"oauth_pkce_enabled": True, "scope": oidc.scopes},
        )
        super().__init__(request, app)
        self.adapter = _Adapter(request, oidc.issuer)

    def get_oauth2_adapter(self, _: HttpRequest) -> _Adapter:
        return self.adapter


def redirect_url() -> str:
    """Return the URL to register at the provider. It does not depend on a proxy's headers."""
    return urljoin(settings.BASE_URL, reverse("sso-callback"))


def discover() -> Claims:
    """Fetch and check the provider's discovery document. Raises `ProviderError`."""
    issuer = settings.OIDC.issuer
    document = _fetch(issuer + DISCOVERY_PATH, "discovery document")
    named = document.get("issuer")
    if not isinstance(named, str) or named.rstrip("/") != issuer:
        raise ProviderError(
            f"The provider's discovery document names the issuer {named!r:.200}, but OIDC_ISSUER is "
            f"{issuer!r}. They must be the same."
        )
    for name in (*ENDPOINTS, *(["userinfo_endpoint"] if document.get("userinfo_endpoint") else [])):
        if not is_secure_url(document.get(name)):
            raise ProviderError(
                f"The provider's discovery document has no https:// URL for {name}. Check the provider's "
                "public URL."
            )
    return document


def signing_keys(document: Claims) -> list[dict[str, Any]]:
    """Fetch the provider's public keys, as JSON Web Keys. Raises `ProviderError`."""
    listed = _fetch(document["jwks_uri"], "key set").get("keys")
    keys = [key for key in listed if isinstance(key, dict)] if isinstance(listed, list) else []
    found = [key for key in keys if key.get("use", "sig") == "sig"]
    if found:
        return found
    raise ProviderError("The provider publishes no signing key. Select an RS256 key at the provider.")


def begin(request: HttpRequest, *, next_url: str | None = None, link_to: int | None = None) -> str:
    """Store a new flow in the session, and return the provider's URL for it. Raises `ProviderError`."""
    provider, nonce = _Provider(request), secrets.token_urlsafe(24)
    query = provider.adapter.openid_config["authorization_endpoint"].partition("?")[2]
    parameters = dict(parse_qsl(query)) | {"nonce": nonce}
    data = {"nonce": nonce, "link_to": link_to}
    return str(provider.redirect(request, "login", next_url, data, auth_params=parameters).url)


def finish(request: HttpRequest) -> Result:
    """Verify the provider's answer to a flow of this session, which works only once. Raises `SsoError`."""
    provider = _Provider(request)
    try:
        state = provider.unstash_redirect_state(request, request.GET.get("state", ""))
    except PermissionDenied:
        raise SsoError(
            "This login has expired, was already used, or began in another browser or at another address "
            f"than {settings.BASE_URL}. Log in again."
        ) from None
    if "error" in request.GET or not request.GET.get("code"):
        raise _refusal(request.GET.get("error", ""))
    document, tokens = provider.adapter.openid_config, _exchange_code(request, provider, state)
    sources = [_verify_id_token(tokens.get("id_token"), document, state["data"]["nonce"])]
    if url := document.get("userinfo_endpoint"):
        sources.append(_user_info(url, tokens["access_token"], document))
        if sources[1].get("sub") != sources[0]["sub"]:
            raise SsoError("The provider's user information is about another subject than its ID token.")
    identity = identity_from(sources, settings.OIDC)
    return Result(identity, state.get("next"), state["data"]["link_to"])


def _exchange_code(request: HttpRequest, provider: _Provider, state: Claims) -> Claims:
    client = provider.adapter.get_client(request, provider.app)
    grant = request.GET["code"], state["pkce_code_verifier"]
    plain = client.consumer_key, client.consumer_secret
    encoded = tuple(quote(part, safe="") for part in plain)
    try:
        try:
            return dict(client.get_access_token(*grant))
        except (OAuth2Error, UnicodeEncodeError) as error:
            if not client.basic_auth or encoded == plain or "invalid_grant" in str(error):
                raise
        # RFC 6749 (2.3.1) has Basic credentials URL-encoded, but only some providers decode them.
        client.consumer_key, client.consumer_secret = encoded
        return dict(client.get_access_token(*grant))
    except OAuth2Error as error:
        raise _refusal(str(error)) from None
    except (requests.RequestException, KeyError, TypeError, ValueError) as error:
        raise _unavailable("token endpoint", error) from None


def _verify_id_token(token: object, document: Claims, nonce: str) -> Claims:
    if not isinstance(token, str):
        raise SsoError("The provider sent no ID token. Allow the scope openid for pgbr at the provider.")
    claims = _verify(token, document, "ID token", "exp", "iat")
    if claims.get("nonce") != nonce:
        raise SsoError("The provider's ID token belongs to another login. Log in again.")
    if not claims["sub"]:
        raise SsoError("The provider's ID token has an empty subject.")
    return claims


def _user_info(url: str, access_token: str, document: Claims) -> Claims:
    what = "user information"
    response = _get(url, what, {"Authorization": f"Bearer {access_token}"})
    if response.headers.get("Content-Type", "").lower().startswith("application/jwt"):
        return _verify(response.text.strip(), document, what)
    return _json(response, what)


def _verify(token: str, document: Claims, what: str, *required: str) -> Claims:
    """Return the claims of a JWT that the provider signed for pgbr. Raises `SsoError`."""
    if token.count(".") == JWE_SEPARATORS:
        raise SsoError(f"The provider's {what} is encrypted. Turn its encryption off at the provider.")
    try:
        claims = _decode(token, document, required)
        if claims.get("azp", settings.OIDC.client_id) != settings.OIDC.client_id:
            raise jwt.InvalidAudienceError
    except (jwt.PyJWTError, TypeError, ValueError) as error:
        problem = TOKEN_PROBLEMS.get(type(error), "is malformed or lacks a required claim")
        raise SsoError(f"The provider's {what} {problem}.") from None
    return claims


def _decode(token: str, document: Claims, required: tuple[str, ...]) -> Claims:
    header = jwt.get_unverified_header(token)
    if (algorithm := header.get("alg")) not in ALGORITHMS:
        raise jwt.InvalidAlgorithmError
    for key in signing_keys(document):
        if "kid" in header and key.get("kid") != header["kid"]:
            continue
        try:
            public_key = jwt.PyJWK(key, "EdDSA" if algorithm in EDDSA else algorithm).key
            return jwt.decode(
                token,
                jwt.Key.load(public_key, algorithm),
                algorithms=ALGORITHMS,
                issuer=[document["issuer"]],
                audience=settings.OIDC.client_id,
                leeway=CLOCK_SKEW_SECONDS,
                options={"require": ["iss", "sub", "aud", *required]},
            )
        except jwt.InvalidSignatureError, jwt.InvalidKeyError, jwt.PyJWKError:
            continue
    raise jwt.InvalidSignatureError


def _fetch(url: str, what: str) -> Claims:
    return _json(_get(url, what), what)


def _get(url: str, what: str, headers: dict[str, str] | None = None) -> requests.Response:
    try:
        with get_adapter().get_requests_session() as session:
            response: requests.Response = session.get(url, headers=headers, allow_redirects=False)
    except (requests.RequestException, OSError, ValueError) as error:
        raise _unavailable(what, error) from None
    if response.status_code != requests.codes.ok:
        raise ProviderError(
            f"The provider answered the request for its {what} with HTTP {response.status_code}. Try "
            "again later, or check OIDC_ISSUER."
        )
    return response


def _json(response: requests.Response, what: str) -> Claims:
    try:
        found = response.json()
    except ValueError as error:
        raise _unavailable(what, error) from None
    if not isinstance(found, dict):
        raise _unavailable(what, ValueError())
    return found


def _unavailable(what: str, error: Exception) -> ProviderError:
    """Describe a failed request without the exception's text, which can quote a header with a token."""
    if isinstance(error, requests.exceptions.SSLError):
        reason = "its TLS certificate was not accepted. For a private CA, set REQUESTS_CA_BUNDLE"
    elif isinstance(error, requests.Timeout):
        reason = "it did not answer in time. Try again later"
    elif isinstance(error, requests.ConnectionError):
        reason = "the connection failed. Try again later"
    elif type(error) is OSError:
        reason = "the CA certificates cannot be read. Check REQUESTS_CA_BUNDLE"
    else:
        reason = "its answer is not the expected JSON. Check OIDC_ISSUER"
    return ProviderError(f"The provider's {what} is unavailable: {reason}.")


def _refusal(answer: str) -> SsoError:
    code = found[0] if (found := ERROR_CODE.search(answer)) else ""
    advice = ADVICE.get(code, "Try again, or see the provider's log.")
    return SsoError(f"The provider refused the login{f' ({code})' if code else ''}. {advice}")
