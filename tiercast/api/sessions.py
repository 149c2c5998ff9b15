"""Defines the requests and responses for the web UI's sessions."""

import msgspec

from tiercast.api import base
from tiercast.api import sso as single_sign_on


class Login(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A login with a name and password, with the code of a login link, or through single sign-on."""

    name: str = ""
    domain: str = ""
    password: str = ""
    code: str = ""
    sso: single_sign_on.Finish | None = None

    def __repr__(self) -> str:
        return f"Login({self.name!r})"


class Link(msgspec.Struct, frozen=True):
    """A one-time login code. Append `#login=CODE` to the address of the web UI to use it."""

    code: str
    seconds: float

    def __repr__(self) -> str:
        return "Link()"


class Session(msgspec.Struct, frozen=True):
    """The account that is logged in to the web UI, and the anti-forgery token that the browser must send with every
    request that changes something.
    """

    who: base.Who
    forgery_token: str
