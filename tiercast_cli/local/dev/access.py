"""Gives the user of a development server a token and a client certificate, which stay the same across restarts."""

import secrets
from collections.abc import Mapping

import msgspec

from tiercast import errors
from tiercast.api import people, sessions
from tiercast.common import limits, settings
from tiercast.connection import api_client, contexts, https, selection
from tiercast_cli.local.dev import directory, document, system
from tiercast_core.host import disk
from tiercast_core.trust import certificates
lazy from coordinator.runtime.store import control_socket

ACCOUNT = "dev"
TOKEN, KEY, CERTIFICATE, CA = "token", "key.pem", "cert.pem", "ca.pem"
KEYS_TOKEN = "keys-token"  # noqa: S105 the name of a file
LOGIN_S = 60.0  # the login only creates the token


def context(prepared: system.System, token: str = "") -> contexts.Context:
    """Return the connection settings of the server."""
    return contexts.Context(f"https://{document.ADDRESS}:{prepared.ports.ws}", prepared.ca_pem.decode("ascii"), token)


def provide(place: directory.Directory, prepared: system.System) -> contexts.Context:
    """Renew or create the token and its certificate, and return the connection settings. The server must be running."""
    files = disk.DirectoryDisk(place.client)
    key = files.read(KEY) or certificates.new_key()
    request_pem = certificates.signing_request(key, ACCOUNT).decode()
    token = (files.read(TOKEN) or b"").decode("ascii", "replace").strip()
    certificate_pem = _renew(context(prepared, token), request_pem, files.read(CERTIFICATE)) if token else ""
    if not certificate_pem:
        administrator = _add_account(prepared) if prepared.first_token else _reset_account(place, prepared)
        request = people.CreateToken(name=ACCOUNT, ttl_s=limits.TOKEN_TTL_MAX_S, request_pem=request_pem)
        issued = _post(administrator, f"{api_client.ADMIN}/access/tokens", request).as_(people.Issued)
        token, certificate_pem = issued.token, str(issued.certificate_pem)
    contents = {KEY: key, CA: prepared.ca_pem, CERTIFICATE: certificate_pem.encode(), TOKEN: token.encode()}
    for name, content in contents.items():
        if files.read(name) != content:
            files.write(name, content)
    return context(prepared, token)


def variables(place: directory.Directory, prepared: system.System, own: contexts.Context) -> Mapping[str, str]:
    """Return the environment variables for Tiercast's clients and, if the etcd API is open, for etcdctl."""
    tiercast = {
        selection.SERVER: own.servers[0],
        selection.CA: str(place.client / CA),
        selection.TOKEN: own.token,
        f"{settings.PREFIX}DIR": str(place.server.root),
    }
    etcdctl = {
        "ETCDCTL_ENDPOINTS": f"https://{document.ADDRESS}:{prepared.ports.etcd}",
        "ETCDCTL_CACERT": str(place.client / CA),
        "ETCDCTL_CERT": str(place.client / CERTIFICATE),
        "ETCDCTL_KEY": str(place.client / KEY),
    }
    if prepared.ports.etcd_plain:
        etcdctl = {
            "ETCDCTL_ENDPOINTS": f"http://{document.ADDRESS}:{prepared.ports.etcd_plain}",
            "ETCDCTL_USER": f"{ACCOUNT}:{_provide_keys_token(place, own)}",
        }
    return tiercast | etcdctl if prepared.ports.etcd else tiercast


def _provide_keys_token(place: directory.Directory, own: contexts.Context) -> str:
    """Return a token that is limited to keys, as the plain-text port requires. A stored one is used while it works."""
    files = disk.DirectoryDisk(place.client)
    if token := (files.read(KEYS_TOKEN) or b"").decode("ascii", "replace").strip():
        try:
            _call(msgspec.structs.replace(own, token=token), api_client.Ask(path=f"{api_client.ADMIN}/whoami"))
        except api_client.ProblemError as error:
            if api_client.code_of(error) in errors.RECOVERABLE:
                raise
        else:
            return token
    request = people.CreateToken(name=ACCOUNT, ttl_s=limits.TOKEN_TTL_MAX_S, scopes=("kv",))
    token = _post(own, f"{api_client.ADMIN}/access/tokens", request).as_(people.Issued).token
    files.write(KEYS_TOKEN, token.encode())
    return token


def login_link(own: contexts.Context) -> tuple[str, float]:
    """Return a link that opens the web UI once, and the number of seconds for which the link is valid."""
    link = _post(own, "/session/link", None).as_(sessions.Link)
    return f"{own.servers[0]}/#login={link.code}", link.seconds


def _renew(own: contexts.Context, request_pem: str, certificate_pem: bytes | None) -> str:
    """Extend the stored token, and return its new certificate. The result is empty if the token is no longer usable."""
    request = people.RenewToken(request_pem, (certificate_pem or b"").decode("ascii", "replace"))
    try:
        return _post(own, f"{api_client.ADMIN}/access/tokens/renew", request).as_(people.Renewed).certificate_pem
    except api_client.ProblemError as error:
        if api_client.code_of(error) in errors.RECOVERABLE:
            raise
        return ""


def _add_account(prepared: system.System) -> contexts.Context:
    first = context(prepared, prepared.first_token)
    _post(first, f"{api_client.ADMIN}/people", people.AddPerson(name=ACCOUNT, role="administrator"))
    return first


def _reset_account(place: directory.Directory, prepared: system.System) -> contexts.Context:
    """Log in without any token, as `server reset-admin` does. Hashing the password takes half a second."""
    password = secrets.token_urlsafe()
    request = control_socket.ControlRequest("reset-admin", name=ACCOUNT, password=password)
    if control_socket.send_request(place.server.socket(control_socket.NAME), request) is None:
        raise errors.NoCoordinatorError("the coordinator has stopped during its start", hint="try again")
    login = people.Login(name=ACCOUNT, password=password, ttl_s=LOGIN_S)
    return context(prepared, _post(context(prepared), f"{api_client.ADMIN}/login", login).as_(people.Issued).token)


def _post(caller: contexts.Context, path: str, request: msgspec.Struct | None) -> api_client.Answer:
    body = b"" if request is None else msgspec.json.encode(request)
    return _call(caller, api_client.post(path, body, secrets.token_hex(16)))


def _call(caller: contexts.Context, ask: api_client.Ask) -> api_client.Answer:
    client = https.HttpsClient(caller)
    try:
        return client.call(ask)
    finally:
        client.close()
