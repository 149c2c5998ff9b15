"""Translates the client's HTTP requests into the requests of a direct connection. This module does no I/O.

A request that the web role would reject as malformed has no translation. It is sent over HTTPS, so that its error is
the same with and without a direct connection.
"""

import re

import msgspec

from tiercast.api import base, frames, kv
from tiercast.common import limits
from tiercast.connection import api_client, key_requests

_NUMBERS = range(10**15)  # that a query may contain
_KEY_CHARACTERS = 1024  # a longer key is invalid, and may not fit into a URL
_LEASES = range(2**63)
_PUT, _GET = base.Verb.KV_PUT.value, base.Verb.KV_GET.value
_encode = msgspec.json.Encoder().encode
_LEASE_PATH = re.compile(rf"{key_requests.KV}/leases/(\d{{1,19}})/(keepalive|revoke)", re.ASCII)
_LEASE_VERBS = {"keepalive": base.Verb.KV_KEEPALIVE, "revoke": base.Verb.KV_REVOKE}
_KEYS, _WATCH = f"{key_requests.KV}/keys?", f"{key_requests.KV}/watch?"
_GRANT = f"{key_requests.KV}/leases"
_WRITES: dict[str, tuple[base.Verb, type[kv.Txn | kv.Put | kv.Delete]]] = {
    f"{key_requests.KV}/txn": (base.Verb.KV_TXN, kv.Txn),
    f"{key_requests.KV}/put": (base.Verb.KV_PUT, kv.Put),
    f"{key_requests.KV}/delete": (base.Verb.KV_DELETE, kv.Delete),
}
ACK = f"{key_requests.KV}/ack"


class Request(msgspec.Struct, frozen=True):
    verb: str
    body: bytes
    request_id: str = ""
    takes_msgpack: bool = False


def translate(ask: api_client.Ask) -> Request | None:
    """Return the same request for a direct connection, or None if it must be sent over HTTPS."""
    try:
        return _translate_read(ask) if ask.method == "GET" else _translate_change(ask)
    except msgspec.DecodeError:
        return None


def put(key: object, value: object, lease: object, request_id: str, *, unless_used: bool = False) -> Request | None:
    """Return the request for a put with ordinary arguments. Other puts take the general path, which checks
    everything.
    """
    if type(key) is not str or type(lease) is not int or lease not in _LEASES:
        return None
    try:
        data = value.encode() if type(value) is str else value
        if type(data) is not bytes or len(data) > limits.STORE_VALUE_BYTES or len(key) > _KEY_CHARACTERS:
            return None
        body = frames.PutBody(key.encode(), data, lease, request_id, "base64", unless_used)
        return Request(_PUT, _encode(body), request_id)
    except UnicodeEncodeError:
        return None


def get(key: object) -> Request | None:
    """Return the request for the current value of a key, or None if the key is not valid text."""
    if type(key) is not str or len(key) > _KEY_CHARACTERS:
        return None
    try:
        return Request(_GET, _encode(frames.GetBody(key)), "", True)
    except UnicodeEncodeError:
        return None


def stream(key: str, revision: int, *, prefix: bool, previous: bool = False) -> Request | None:
    """Return the request that streams a watch, or None if the watch must use long polls."""
    poll = translate(
        key_requests.get("watch", key_requests.watch_query(key, revision, prefix=prefix, previous=previous))
    )
    return None if poll is None else Request(frames.STREAM, poll.body)


def _translate_read(ask: api_client.Ask) -> Request | None:
    if not ask.parameters or not ask.path.startswith((_KEYS, _WATCH)):
        return None
    fields = dict(ask.parameters)
    request: kv.Range | kv.Watch
    if ask.path.startswith(_KEYS):
        verb, request = base.Verb.KV_GET, msgspec.convert(fields, kv.Range)
    else:
        fields["wait_s"] = float(str(fields.pop("wait", "0")).removesuffix("s"))
        verb, request = base.Verb.KV_WATCH, msgspec.convert(fields, kv.Watch)
    if request.revision not in _NUMBERS or len(request.key) > _KEY_CHARACTERS:
        return None
    return Request(verb, msgspec.json.encode(request))


def _translate_change(ask: api_client.Ask) -> Request | None:
    key = ask.headers.get("Idempotency-Key", "")
    if ask.path in _WRITES and len(ask.body) + len(key) <= frames.BODY_BYTES:
        verb, kind = _WRITES[ask.path]
        write = msgspec.structs.replace(msgspec.json.decode(ask.body, type=kind), request=key)
        return Request(verb, msgspec.json.encode(write), key)
    if ask.path == ACK:
        return Request(base.Verb.KV_ACK, ask.body)
    if ask.path == _GRANT:
        return Request(base.Verb.KV_GRANT, msgspec.json.encode(msgspec.json.decode(ask.body, type=kv.Grant)), key)
    if match := _LEASE_PATH.fullmatch(ask.path):
        return Request(_LEASE_VERBS[match[2]], msgspec.json.encode({"lease": int(match[1])}), key)
    return None
