"""A local OpenID Connect provider: oidc-provider-mock, with PKCE enforced and editable answers."""

from __future__ import annotations

import base64
import hashlib
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import parse_qs, unquote_plus, urlsplit

import flask
import jwt
import oidc_provider_mock
import pytest
import requests
from jinja2 import ChoiceLoader, DictLoader, PackageLoader
from jwt.algorithms import OKPAlgorithm
from werkzeug.serving import make_server

CLIENT_SECRET = "the-client-secret"
Edit = Callable[[dict[str, Any]], object]


class Provider:
    """`edits` maps a path to a function that changes its JSON answer in place.

    `token_claims` replaces claims of the ID token, and None removes one. `signing_key` replaces its key.
    `encode_user_info` turns the UserInfo response into a JWT.
    """

    def __init__(self) -> None:
        self.url = ""
        self.app = flask.Flask(__name__)
        oidc_provider_mock.init_app(self.app, require_nonce=True)
        # The mock's own layout loads a style sheet from a CDN.
        layout = '<!doctype html><link rel="icon" href="data:,">{% block content %}{% endblock %}'
        self.app.jinja_loader = ChoiceLoader(
            [DictLoader({"_base.html": layout}), PackageLoader("oidc_provider_mock")]
        )
        self.app.before_request(self._check_request)
        self.app.after_request(self._edit_response)
        self._challenges: dict[str, str] = {}
        self.reset()

    def reset(self) -> None:
        self.edits: dict[str, Edit] = {}
        self.token_claims: dict[str, Any] = {}
        self.signing_key: Any = None
        self.algorithm = "RS256"
        self.encode_user_info: Callable[[dict[str, Any]], str] | None = None
        self.client_secret = CLIENT_SECRET
        self.decodes_basic_auth = False
        self.is_down = False
        self.requests: list[str] = []
        self.issued: list[str] = []

    def set_user(self, subject: str, **claims: Any) -> None:
        requests.put(f"{self.url}/users/{subject}", json=claims, timeout=30).raise_for_status()

    def authorize(self, url: str, subject: str, **form: str) -> str:
        """Submit the provider's login form, and return the URL that it redirects to."""
        answer = requests.post(url, data={"sub": subject, **form}, allow_redirects=False, timeout=30)
        return answer.headers["Location"]

    def _check_request(self) -> Any:
        request = flask.request
        self.requests.append(request.path)
        if self.is_down:
            return "Down for maintenance", 503
        if request.path != "/oauth2/token":
            return None
        secret = request.authorization.password if request.authorization else request.form["client_secret"]
        if request.authorization and self.decodes_basic_auth:
            secret = unquote_plus(secret or "")
        if secret != self.client_secret:
            return {"error": "invalid_client", "error_description": f"Not {secret}"}, 401
        digest = hashlib.sha256(request.form["code_verifier"].encode()).digest()
        if base64.urlsafe_b64encode(digest).decode().rstrip("=") != self._challenges.get(
            request.form["code"]
        ):
            return {"error": "invalid_grant"}, 400
        return None

    def _edit_response(self, response: flask.Response) -> flask.Response:
        request = flask.request
        if code := parse_qs(urlsplit(response.headers.get("Location", "")).query).get("code"):
            assert request.args["code_challenge_method"] == "S256"
            self._challenges[code[0]] = request.args["code_challenge"]
        if response.status_code == 200 and response.is_json:
            body = response.get_json()
            if "id_token" in body:
                body["id_token"] = self._edit_token(body["id_token"])
                self.issued += [body[name] for name in ("id_token", "access_token", "refresh_token")]
            self.edits.get(request.path, id)(body)
            response.set_data(json.dumps(body))
            if request.path == "/userinfo" and self.encode_user_info:
                response.set_data(self.encode_user_info(body))
                response.content_type = "application/jwt; charset=utf-8"
        return response

    def _edit_token(self, token: str) -> str:
        if not (self.token_claims or self.signing_key or self.algorithm != "RS256"):
            return token
        return self.sign(jwt.decode(token, options={"verify_signature": False}) | self.token_claims)

    def sign(self, claims: dict[str, Any]) -> str:
        """Return a JWT with the claims that are not None. It works only during a request."""
        key = self.signing_key or flask.g.oidc_provider_mock_storage.jwk.private_key
        payload = json.dumps({name: value for name, value in claims.items() if value is not None})
        signer = jwt.PyJWS()
        if self.algorithm in ("Ed25519", "Ed448"):
            signer.register_algorithm(self.algorithm, OKPAlgorithm())
        loaded = None if self.algorithm == "none" else jwt.Key.load(key, self.algorithm, jws=signer)
        return signer.encode(payload.encode(), loaded, self.algorithm)


@contextmanager
def serving(provider: Provider) -> Iterator[str]:
    """Serve the provider on a new port, and yield its URL."""
    server = make_server("127.0.0.1", 0, provider.app, threaded=True)
    thread = threading.Thread(target=server.serve_forever, args=[0.02])
    thread.start()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("AUTHLIB_INSECURE_TRANSPORT", "1")
            yield f"http://127.0.0.1:{server.server_port}"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
