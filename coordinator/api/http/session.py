"""Manages browser sessions. A session keeps the user's token in a cookie that scripts cannot read.

- The coordinator authorises every request with the token from the cookie, so a session has the user's permissions
  and ends when the token expires or is revoked.
- Browsers send a cookie to every port of a host. The web UI therefore keeps a random key in the storage of its own
  origin and sends it in the header `KEY`, and the cookie holds the token encrypted with that key. A client that
  logs in without the header gets a cookie that works alone.
- The cookie is ignored if the browser reports that the request comes from a page of another origin.
- A request that makes a change must also carry an anti-forgery header, whose value other websites cannot read.
- A login link can be used once, and expires after `LINK_S`.
"""

import base64
import collections
import hashlib
import hmac
import re

import msgspec
from aiohttp import hdrs, web
from cryptography import exceptions
from cryptography.hazmat.primitives.ciphers import aead

from coordinator.api.http import forwarding
from coordinator.api.requests import bodies, parameters
from coordinator.api.responses import problems
from tiercast import errors
from tiercast.api import base, kv, people, routes, sessions
from tiercast_core import effects

COOKIE = "__Host-tiercast"
FORGERY = "X-CSRF-Token"
KEY = "X-Session-Key"
LINK_S = 60.0
LINKS = 100
"""The maximum number of unused login links. The oldest is dropped first."""
CODE_BYTES = 16
_BEARER = re.compile(r"bearer +([\x21-\x7e]+) *", re.ASCII | re.IGNORECASE)
_KEY = re.compile(r"[0-9a-f]{64}", re.ASCII)
_NONCE_BYTES = 12
_OWN, _LENT = "own.", "lent."
"""The prefixes that mark the origin of the token in a cookie.

`own.` means that the session created the token and revokes it at logout. `lent.` means that the token belongs to
the command line that created the login link.
"""
_SAFE = {"GET", "HEAD"}
_FORGOTTEN = errors.OUTAGE | {errors.UnauthenticatedError.code}
"""The errors that do not prevent a logout: the browser discards its token despite them."""
_HERE = {"same-origin", "none"}


def token(request: web.Request) -> str:
    """Return the caller's token from the `Authorization` header or the session cookie, or an empty string if there
    is no token. Raises `NotAllowedError` if a request uses the cookie to make a change but lacks the anti-forgery
    header.
    """
    match = _BEARER.fullmatch(request.headers.get(hdrs.AUTHORIZATION, ""))
    if match is not None:
        return match[1]
    cookie_token = _cookie_token(request)
    if cookie_token and request.method not in _SAFE:
        csrf_header = request.headers.get(FORGERY, "")
        if not hmac.compare_digest(csrf_header.encode(), _csrf_token(cookie_token).encode()):
            raise errors.NotAllowedError(
                f"the request from the web UI has no valid {FORGERY} header, which is required for changes",
                hint="reload the page and log in again",
            )
    return cookie_token


def _cookie_token(request: web.Request) -> str:
    """Return the token from the session cookie. Return an empty string if the browser reports that the request
    comes from another website.
    """
    if request.headers.get("Sec-Fetch-Site", "same-origin") not in _HERE:
        return ""
    return _cookie_content(request).removeprefix(_OWN).removeprefix(_LENT)


def _cipher(request: web.Request) -> aead.AESGCM | None:
    """Return the cipher for the request's session key, or None if the request has no key. Raises `UsageError` if
    the key is malformed.
    """
    key = request.headers.get(KEY)
    if key is not None and not _KEY.fullmatch(key):
        raise errors.UsageError(f"the header {KEY} must consist of 64 hexadecimal digits in lower case")
    return None if key is None else aead.AESGCM(bytes.fromhex(key))


def _cookie_content(request: web.Request) -> str:
    """Return the content of the session cookie, or an empty string if the request's key does not decrypt it."""
    value, cipher = request.cookies.get(COOKIE, ""), _cipher(request)
    if cipher is None:
        return value
    try:
        encrypted = base64.urlsafe_b64decode(value, padded=False)
        return cipher.decrypt(encrypted[:_NONCE_BYTES], encrypted[_NONCE_BYTES:], None).decode()
    except ValueError, exceptions.InvalidTag:
        return ""


def _csrf_token(text: str) -> str:
    return hmac.new(text.encode(), b"tiercast pages", hashlib.sha256).hexdigest()


class Sessions:
    """The handlers for logging in to and out of the web UI. Sessions are stored in cookies, so this object stores
    only the login links that have not been used yet.
    """

    def __init__(self, upward: forwarding.Forwarder, random: effects.Random) -> None:
        self._upward = upward
        self._random = random
        self._links: collections.OrderedDict[str, tuple[float, str]] = collections.OrderedDict()

    async def login(self, request: web.Request, request_id: str) -> web.Response:
        """Log in with a password, a one-time code or single sign-on, and set the session cookie. Raises
        `TiercastError` if the login fails.
        """
        from_here = request.headers.get("Sec-Fetch-Site", "none") in _HERE
        if request.content_type != parameters.JSON or not from_here:
            raise errors.NotAllowedError("logins are only accepted from this server's own web UI")
        arguments, cipher = await _parse_login_body(request), _cipher(request)
        if arguments.code:
            return _session_response(self._encrypt_cookie(cipher, _LENT + self._redeem_link(arguments.code)), 0.0)
        verb = base.Verb.LOGIN if arguments.sso is None else base.Verb.SSO_FINISH
        password = people.Login(name=arguments.name, domain=arguments.domain, password=arguments.password)
        issued = await self._forward(verb, request, ("", request_id), arguments.sso or password, people.Issued)
        left_s = issued.expires - self._upward.clock.wall()
        return _session_response(self._encrypt_cookie(cipher, _OWN + issued.token), left_s)

    def _encrypt_cookie(self, cipher: aead.AESGCM | None, content: str) -> str:
        if cipher is None:
            return content
        nonce = bytes.fromhex(self._random.token(_NONCE_BYTES))
        encrypted = nonce + cipher.encrypt(nonce, content.encode(), None)
        return base64.urlsafe_b64encode(encrypted, padded=False).decode()

    async def create_login_link(self, request: web.Request, request_id: str) -> web.Response:
        """Create a one-time code with which a browser can log in with the caller's token. Raises `TiercastError`
        if the caller is not authenticated.
        """
        caller_token = token(request)
        await self._forward(base.Verb.WHOAMI, request, (caller_token, request_id), kv.Nothing(), base.Who)
        code = self._random.token(CODE_BYTES)
        self._links[code] = self._upward.clock.monotonic() + LINK_S, caller_token
        if len(self._links) > LINKS:
            self._links.popitem(last=False)
        return _json_response(sessions.Link(code, LINK_S), 201)

    async def get_session(self, request: web.Request, request_id: str) -> web.Response:
        """Return the current session and its account. Raises `TiercastError` if there is no valid session."""
        cookie_token = _cookie_token(request)
        account = await self._forward(base.Verb.WHOAMI, request, (cookie_token, request_id), kv.Nothing(), base.Who)
        return _json_response(sessions.Session(account, _csrf_token(cookie_token)))

    async def logout(self, request: web.Request, request_id: str) -> web.Response:
        """End a browser session and revoke its token. If the session came from a `tiercast web` login link, the
        token belongs to the command line and is not revoked.

        If no coordinator is reachable, the browser still discards the token, but the token remains valid until it
        expires. Raises `TiercastError` if the coordinator rejects the logout.
        """
        caller_token = token(request)
        if _cookie_content(request).startswith(_OWN):
            try:
                await self._forward(base.Verb.LOGOUT, request, (caller_token, request_id), people.Logout(), people.Done)
            except errors.TiercastError as problem:
                if problem.code not in _FORGOTTEN:
                    raise
        response = web.Response(status=204)
        response.del_cookie(COOKIE, path="/", secure=True, httponly=True, samesite="Strict")
        return response

    def _redeem_link(self, code: str) -> str:
        expires_at, link_token = self._links.pop(code, (0.0, ""))
        if self._upward.clock.monotonic() >= expires_at:
            raise errors.UnauthenticatedError(
                "this login link has expired or was already used",
                hint="create a new link with `tiercast web`",
            )
        return link_token

    async def _forward[Answer: msgspec.Struct](
        self,
        verb: base.Verb,
        request: web.Request,
        caller: tuple[str, str],
        arguments: msgspec.Struct,
        answer: type[Answer],
    ) -> Answer:
        metadata = forwarding.RequestMetadata(caller[0], request.remote or "", caller[1])
        result = await self._upward.ask(routes.BY_VERB[verb], metadata, arguments)
        if result.code:
            raise forwarding.CoordinatorError(problems.from_response(result.code, result.data))
        return msgspec.json.decode(result.data, type=answer)


async def _parse_login_body(request: web.Request) -> sessions.Login:
    body = await bodies.read(request, routes.Body.SMALL)
    try:
        return msgspec.json.decode(body, type=sessions.Login)
    except msgspec.DecodeError:  # its text may hold the password
        raise errors.UsageError(
            "the body of the login request is invalid: a password login takes the fields `name`, `domain` and "
            "`password`, a login link takes `code`, and single sign-on takes `sso`"
        ) from None


def _json_response(answer: msgspec.Struct, status: int = 200) -> web.Response:
    return web.Response(body=msgspec.json.encode(answer), status=status, content_type=parameters.JSON)


def _session_response(value: str, left_s: float) -> web.Response:
    """Build the response that sets the session cookie. If `left_s` is 0, the cookie lasts until the browser is
    closed.
    """
    response = web.Response(status=204)
    max_age = int(left_s) if left_s > 0 else None
    response.set_cookie(COOKIE, value, max_age=max_age, path="/", secure=True, httponly=True, samesite="Strict")
    return response
