"""Runs an OpenID provider on the loopback interface: oidc-provider-mock, which is built on Authlib's server.

That provider ignores PKCE, so this module adds Authlib's check of the code verifier. It also adds
the faults that tests inject.
"""

import contextlib
import re
import ssl
import threading
import urllib.parse
import warnings

import flask
import httpx
import trustme
from joserfc import jwk, jws, jwt
from werkzeug import serving

with warnings.catch_warnings(record=True):  # the provider uses modules that Authlib has deprecated
    warnings.simplefilter("always")
    import oidc_provider_mock
    from authlib.oauth2.rfc7636 import challenge

WARNINGS = "ignore::DeprecationWarning"
"""The filter that tests need while the provider runs in their process."""


class _Quiet(serving.WSGIRequestHandler):
    def log(self, *_arguments):
        """Log nothing."""


class Provider:
    def __init__(self):
        self.ca = trustme.CA()
        self.ca_pem = self.ca.cert_pem.bytes().decode()
        self.app = oidc_provider_mock.app(require_client_registration=True, require_nonce=True)
        self.app.wsgi_app = self.app.wsgi_app.app  # without the interactive debugger
        self.app.before_request(self._before)
        self.app.after_request(self._after)
        self.issuer = ""
        self._challenges = {}
        self._storage = None
        self.reset()

    def reset(self):
        self.claims = {}
        """Claims to replace in ID tokens. None removes a claim."""
        self.sign = None
        """A function that makes an ID token of its claims, in place of the provider's own key."""
        self.metadata = {}
        """Fields to replace in the discovery document."""
        self.intercept = lambda: None
        """Runs before every request, and may block or return a response."""

    def _before(self):
        self._storage = flask.g.oidc_provider_mock_storage
        if flask.request.path == "/oauth2/token":
            expected = self._challenges.get(flask.request.form["code"], "")
            if not challenge.compare_s256_code_challenge(flask.request.form["code_verifier"], expected):
                return {"error": "invalid_grant"}, 400
        return self.intercept()

    def _after(self, response):
        request = flask.request
        if request.path == "/oauth2/authorize" and (code := parameters(response.location or "").get("code")):
            assert request.args["code_challenge_method"] == "S256"
            self._challenges[code] = request.args["code_challenge"]
        elif response.mimetype == "text/html":  # the provider's pages would load a style sheet from the internet
            response.data = re.sub(rb"<link[^>]*>", b"", response.data)
        elif request.path.startswith("/.well-known/") and self.metadata:
            response.data = flask.json.dumps({**response.json, **self.metadata})
        elif request.path == "/oauth2/token" and response.status_code == 200 and (self.claims or self.sign):
            payload = jws.extract_compact(response.json["id_token"].encode()).payload
            claims = {**flask.json.loads(payload), **self.claims}
            claims = {name: value for name, value in claims.items() if value is not None}
            response.data = flask.json.dumps({**response.json, "id_token": (self.sign or self.signer())(claims)})
        return response

    def signer(self):
        """A function that signs claims with the provider's current key."""
        key = self._storage.jwk
        return lambda claims: jwt.encode({"alg": "RS256", "kid": key.kid}, claims, key)

    def rotate_key(self):
        self._storage.jwk = jwk.RSAKey.generate_key(auto_kid=True)

    def register(self, *redirect_uris, method="client_secret_basic"):
        """The ID and the secret of a new client."""
        body = {"redirect_uris": redirect_uris, "token_endpoint_auth_method": method}
        client = self.http.post("/oauth2/clients", json=body).raise_for_status().json()
        return client["client_id"], client.get("client_secret", "unused")  # a public client gets none

    def add_user(self, subject, **claims):
        self.http.put(f"/users/{subject}", json=claims).raise_for_status()

    def authorize(self, url, subject, **form):
        """Submits the login page as a browser does, and returns the address of the redirect."""
        response = self.http.post(url, data={"sub": subject, **form})
        assert response.status_code == 302, response.text
        return response.headers["Location"]


def parameters(url):
    return dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(url).query))


@contextlib.contextmanager
def running():
    """A provider that serves HTTPS with a certificate of its own CA."""
    provider = Provider()
    server_tls, client_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    provider.ca.issue_cert("127.0.0.1").configure_cert(server_tls)
    provider.ca.configure_trust(client_tls)
    server = serving.make_server(
        "127.0.0.1", 0, provider.app, threaded=True, request_handler=_Quiet, ssl_context=server_tls
    )
    provider.issuer = f"https://127.0.0.1:{server.port}"
    thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
    thread.start()
    try:
        with httpx.Client(base_url=provider.issuer, verify=client_tls, trust_env=False, timeout=60) as provider.http:
            yield provider
    finally:
        server.shutdown()
        thread.join()
