"""A stand-in for the Kubernetes API on the loopback interface: it issues service account tokens, publishes their keys,
and serves ConfigMaps.
"""

import contextlib
import json
import ssl
import threading

import flask
import trustme
from joserfc import jwk, jwt
from werkzeug import serving

from coordinator.auth import pods
from tiercast.common import clock

MEMBER_TOKEN = "the-members-own-token"
SETTINGS, CLIENT = "shop/tiercast-settings", "shop/tiercast-client"


class _Quiet(serving.WSGIRequestHandler):
    def log(self, *_arguments):
        """Log nothing."""


class Api:
    def __init__(self):
        self.ca = trustme.CA()
        self.ca_pem = self.ca.cert_pem.bytes().decode()
        self.issuer = ""
        self.wall = clock.SystemClock().wall
        self.is_away = False
        self.config_maps = {CLIENT: {"TIERCAST_SERVER": "https://tiercast.shop.svc:8443"}}
        self.rotate_key()
        self.app = flask.Flask(__name__)
        self.app.before_request(lambda: ("", 503) if self.is_away else None)
        self.app.get("/.well-known/openid-configuration")(self._discover)
        self.app.get("/openid/v1/jwks")(self._list_keys)
        self.app.route("/api/v1/namespaces/<namespace>/configmaps/<name>", methods=["GET", "PATCH"])(self._config_map)

    def _discover(self):
        return {"issuer": self.issuer, "jwks_uri": f"{self.issuer}/openid/v1/jwks"}

    def _list_keys(self):
        return {"keys": [self.key.as_dict(private=False)]}

    def _config_map(self, namespace, name):
        request, data = flask.request, self.config_maps.get(f"{namespace}/{name}")
        if request.headers.get("Authorization") != f"Bearer {MEMBER_TOKEN}":
            return "", 401
        if data is None:
            return "", 404
        if request.method == "PATCH":
            assert request.content_type == "application/merge-patch+json"
            data |= request.json["data"]
        return {"data": data}

    def rotate_key(self):
        """Withdraw the signing key, and publish a new one."""
        self.key = jwk.ECKey.generate_key(auto_kid=True)

    def token(self, service_account="shop/web", pod="web-1", **claims):
        """A projected token that is valid for ten minutes. A claim that is None is left out."""
        namespace, name = service_account.split("/")
        now = int(self.wall())
        claims = {
            "iss": self.issuer,
            "aud": ["tiercast"],
            "sub": f"system:serviceaccount:{namespace}:{name}",
            "iat": now,
            "nbf": now,
            "exp": now + 600,
            "kubernetes.io": {"namespace": namespace, "pod": {"name": pod, "uid": f"uid-of-{pod}"}},
            **claims,
        }
        claims = {name: value for name, value in claims.items() if value is not None}
        return jwt.encode({"alg": "ES256", "kid": self.key.kid}, claims, self.key)

    def set_values(self, service_accounts, clients=(CLIENT,)):
        """Write the ConfigMap that the chart would render."""
        settings = {"audience": "tiercast", "service_accounts": service_accounts, "client_config_maps": clients}
        self.config_maps[SETTINGS] = {"settings.json": json.dumps(settings)}

    def chart_access(self, folder):
        """Write a member's credentials into the folder, and return its access to this API."""
        (folder / "token").write_text(MEMBER_TOKEN)
        (folder / "ca.crt").write_text(self.ca_pem)
        return pods.ChartAccess(SETTINGS, self.issuer, str(folder))


@contextlib.contextmanager
def running():
    api, tls = Api(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    api.ca.issue_cert("127.0.0.1").configure_cert(tls)
    server = serving.make_server("127.0.0.1", 0, api.app, threaded=True, request_handler=_Quiet, ssl_context=tls)
    api.issuer = f"https://127.0.0.1:{server.port}"
    thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
    thread.start()
    try:
        yield api
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
