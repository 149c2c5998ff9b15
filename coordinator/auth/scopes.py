"""Parses and evaluates token scopes, such as `cfg`, `cfg:r`, `kv:app/:rw` and `people:operator`.

A scope names an area of the API, and says whether the token may write (`rw`) or only read (`r`). An area is the
part of an operation's name before the dot. A scope for keys can add a key prefix, and a scope for accounts names
the highest access role (rank) that the token may manage. The scope `deploy:NAME` names an application instead of an
area.

A token without scopes has all rights of its access role; a token with scopes has only the rights that they list. The
same restrictions apply to every token and account that the token creates, and to every password that it sets.

Most scopes only remove rights. The scopes in `ADDING` also give a token rights that otherwise only administrators
have, so below that role, a token without scopes does not include them.
"""

import re

import msgspec

from tiercast import errors
from tiercast.common import key_names, limits

KEYED = frozenset({"kv", "secrets"})
"""The API areas whose scopes can be limited to a prefix of keys or secret names. A key begins with a slash, and the
name of a secret never does.
"""
RANKED = {"people": ("viewer", "operator", "administrator")}
"""The API areas whose scopes name the highest access role that the token may manage, each with its access roles in
ascending order. A scope that names no access role is read-only.
"""
DEPLOY = "deploy"
"""The scope that lets a team deploy one application; see `request.deploy_rules`."""
SCHEMA = "schema"
"""The scope that lets a team set the schemas of the folders with a prefix of keys."""
REVEAL = "reveal"
"""The scope that lets a program read the values of the secrets with a prefix."""
ADDING = frozenset({"exec", "backup", "secrets", DEPLOY, SCHEMA, REVEAL})
"""The API areas whose scopes add rights. A scope for secrets does so only if it allows writing."""
READ, WRITE = "r", "rw"

_AREA = re.compile(r"[a-z]{1,32}", re.ASCII)
_MISTYPED_ACCESS = re.compile(r":[^/:]+\Z|\A(ro|read|read-?only)\Z")
_APPLICATION = re.compile(rf"(?!default\Z)[A-Za-z][A-Za-z0-9_-]{{0,{limits.NAME_CHARACTERS - 1}}}", re.ASCII)


class Scope(msgspec.Struct, frozen=True, array_like=True):
    """A restriction of a token to one area of the API."""

    area: str
    prefix: str = ""
    """The key prefix to which the scope is limited; an empty prefix allows all keys. In a scope for accounts, the
    field instead holds the highest access role that the token may manage, or is empty if the token may manage no
    account. In the scope `deploy`, the field holds the name of the application.
    """
    writes: bool = True

    @property
    def adds_rights(self) -> bool:
        return self.area in ADDING and (self.writes or self.area not in KEYED)

    def __str__(self) -> str:
        access = READ if not self.writes else WRITE if self.prefix and self.area in KEYED else ""
        return ":".join(part for part in (self.area, self.prefix, access) if part)


WHOLE_ROLE = Scope("*")
"""Stands for all rights of the access role, in a list that also has scopes that add rights. Only `union` creates it."""


def has_all_role_rights(scopes: tuple[Scope, ...]) -> bool:
    """Return whether a token with these scopes has all rights of its access role."""
    return not scopes or WHOLE_ROLE in scopes


def additive_scopes(scopes: tuple[Scope, ...]) -> tuple[Scope, ...]:
    """Return the scopes that add rights."""
    return tuple(scope for scope in scopes if scope.adds_rights)


def deployed_applications(scopes: tuple[Scope, ...]) -> frozenset[str]:
    """Return the applications that the scopes `deploy:NAME` name."""
    return frozenset(scope.prefix for scope in scopes if scope.area == DEPLOY)


def union(first: tuple[Scope, ...], second: tuple[Scope, ...]) -> tuple[Scope, ...]:
    """Return scopes that grant the rights of both lists, for one access role."""
    both = tuple(dict.fromkeys((*first, *second)))
    if has_all_role_rights(first) or has_all_role_rights(second):
        return (WHOLE_ROLE, *additive_scopes(both)) if additive_scopes(both) else ()
    return both


def parse(text: str) -> Scope:
    """Parse a scope. A relative key prefix becomes absolute. Raises `UsageError` if the text is not a valid scope."""
    area, _, rest = text.partition(":")
    if area == DEPLOY:
        if _APPLICATION.fullmatch(rest) is None:
            raise errors.UsageError(
                f"invalid scope {text[:80]!r}",
                hint=(
                    "name one application other than `default`, as in deploy:shop, and repeat the "
                    "scope for each further one"
                ),
            )
        return Scope(area, rest)
    if area in {SCHEMA, REVEAL}:
        return _parse_folder_scope(area, rest)
    prefix, _, access = rest.rpartition(":")
    if access not in {READ, WRITE, ""}:
        prefix, access = rest, ""
    if prefix in RANKED.get(area, ()) and access != READ:
        return Scope(area, prefix)
    # A mistyped access, as in `kv:ro` or `kv:app/:read`, must not become a prefix that the token can write.
    is_mistyped = not access and _MISTYPED_ACCESS.search(rest) is not None
    if area == "kv" and prefix and (access or prefix.endswith("/")):
        prefix = key_names.absolute(prefix)
    is_valid = _AREA.fullmatch(area) is not None and len(prefix.encode(errors="replace")) <= limits.STORE_KEY_BYTES
    if (
        not is_valid
        or is_mistyped
        or (prefix and (area not in KEYED or prefix.startswith("/") != (area == "kv")))
        or not prefix.isprintable()
    ):
        raise errors.UsageError(
            f"invalid scope {text[:80]!r}",
            hint=(
                "write a scope such as cfg, cfg:r, kv:app/:rw, secrets:db/:rw, deploy:shop, people:operator, "
                "people:r or audit:r"
            ),
        )
    return Scope(area, prefix, access != READ)


def _parse_folder_scope(area: str, prefix: str) -> Scope:
    """Such a scope has no read-only form, which other code would take for a scope that adds no rights."""
    is_folder = prefix.endswith("/") and prefix.isprintable()
    if is_folder and area == SCHEMA:
        prefix = key_names.absolute(prefix)
    is_valid = is_folder and (prefix.startswith(key_names.ROOT) if area == SCHEMA else not prefix.startswith("/"))
    if not is_valid or len(prefix.encode()) > limits.STORE_KEY_BYTES:
        raise errors.UsageError(
            f"invalid scope {f'{area}:{prefix}'.removesuffix(':')[:80]!r}",
            hint=f"name a folder with its final slash and nothing after it, as in {area}:shop/",
        )
    return Scope(area, prefix)


def can_access(scopes: tuple[Scope, ...], area: str, *, writes: bool) -> bool:
    """Return whether a token with these scopes may read from an area of the API or, if `writes` is set, write to
    it. Operations on keys must also check each key with `can_access_key`.
    """
    return has_all_role_rights(scopes) or any(scope.area == area and (scope.writes or not writes) for scope in scopes)


def can_access_key(scopes: tuple[Scope, ...], area: str, key: bytes, *, writes: bool) -> bool:
    """Return whether the scopes allow access to this key, or to every key with this prefix."""
    return has_all_role_rights(scopes) or any(
        scope.area == area and (scope.writes or not writes) and key.startswith(scope.prefix.encode())
        for scope in scopes
    )


def is_subset(new: tuple[Scope, ...], own: tuple[Scope, ...], *, is_administrator: bool = True) -> bool:
    """Return whether the scopes `new` grant no rights beyond those of the scopes `own`. `is_administrator` says
    whether the holder of `own` is an administrator, whose role includes the rights that scopes can add.
    """
    if has_all_role_rights(own):
        new = () if is_administrator else additive_scopes(new)
    elif has_all_role_rights(new):
        return False
    return all(any(_includes(own_scope, scope) for own_scope in own) for scope in new)


def _includes(own_scope: Scope, scope: Scope) -> bool:
    if own_scope.area != scope.area or (scope.writes and not own_scope.writes):
        return False
    if scope.area in RANKED:
        return _rank(scope) <= _rank(own_scope)
    if scope.area == DEPLOY:
        return scope.prefix == own_scope.prefix
    return scope.prefix.startswith(own_scope.prefix)


def highest_rank(scopes: tuple[Scope, ...], area: str) -> int:
    """Return the highest access role that a token with these scopes may manage, as a number from 1 (viewer) to 3
    (administrator). Return 0 if the token may not manage any account.
    """
    if has_all_role_rights(scopes):
        return len(RANKED[area])
    return max((_rank(scope) for scope in scopes if scope.area == area and scope.writes), default=0)


def _rank(scope: Scope) -> int:
    ranks = RANKED[scope.area]
    return ranks.index(scope.prefix) + 1 if scope.prefix in ranks else 0
