"""Generates a series of documents to publish. All have exactly the requested size, and no two have the same
digest.

`change` selects how each document differs from the previous one: with `full`, all content is new, and with
`small`, one parameter of one role differs. A fixed seed gives every system the same bytes in the same order. The
text is random, so compression saves only about a fifth and does not hide the effect of deltas.
"""

import base64
import hashlib
import pathlib
import random
from collections.abc import Iterator, Sequence

import msgspec

from bench.propagation import programs
from tiercast_core import names
from tiercast_core.document import core_params, model

SERVER_BYTES = 1000  # a server with five roles, as an administrator would write it
ROLES = 5
_TEXT_BYTES = 90
SIZE_BYTES_MIN = 600

CHANGES = ("full", "small")
_CENTRAL = (core_params.MIC, core_params.DC, core_params.WS)


class Published(msgspec.Struct, frozen=True):
    """A generated document that is ready to publish: its file and its digest."""

    path: pathlib.Path
    digest: str


class Shape(msgspec.Struct, frozen=True):
    """The size of the documents in a run, the numbers of sites and servers, and the random seed."""

    size_bytes: int
    sites: int
    servers: int
    seed: int = 7


def bodies(shape: Shape, change: str) -> Iterator[bytes]:
    """Yield an endless series of documents. Raises `FailedError` if the requested size is too small."""
    rng = random.Random(f"{shape.seed}/{change}")
    document, filling = _document(shape, rng), _text(rng, shape.size_bytes)
    while True:
        yield _filled_up(document, filling, shape.size_bytes)
        if change == "full":
            document, filling = _document(shape, rng), _text(rng, shape.size_bytes)
        else:
            document = _small(document, rng)


def write(series: Iterator[bytes], count: int, directory: pathlib.Path) -> Sequence[Published]:
    """Write the next `count` documents to files."""
    result = []
    for _ in range(count):
        body = next(series)
        digest = hashlib.sha256(body).hexdigest()
        path = directory / f"body-{digest[:16]}"
        path.write_bytes(body)
        result.append(Published(path, digest))
    return result


def system(servers: int, sites: int, seed: int = 7) -> model.Document:
    """Return a valid document of a whole system: a master site, one site relay per site, and five programs on
    every server.
    """
    rng = random.Random(f"{seed}/{servers}")
    structure: dict[names.SiteName, dict[names.ServerName, tuple[names.RoleName, ...]]] = {}
    machines: dict[names.ServerName, model.Server] = {}
    roles: dict[names.RoleName, model.Role] = {}
    for number in range(servers):
        site, server = names.SiteName(f"s{number % sites}"), names.ServerName(f"a{number}")
        machines[server] = model.Server(
            interfaces={"lan": f"10.{number >> 14}.{number >> 7 & 127}.{1 + (number & 127)}"}
        )
        own = {names.RoleName(f"r{number}-{place}"): _program(rng) for place in range(ROLES)}
        if number < sites:
            own[names.RoleName(f"ic{number}")] = model.Role(type=core_params.IC, order=1)
        if number == 0:
            own |= {names.RoleName(kind): model.Role(type=kind, order=1) for kind in _CENTRAL}
        roles |= own
        structure.setdefault(site, {})[server] = tuple(own)
    return model.Document(
        schema=model.SCHEMA,
        general=model.General(master_domain="bench"),
        domains={"bench": model.Domain(fqdn="bench.invalid")},
        sites={site: _site(site) for site in structure},
        servers=machines,
        roles=roles,
        structure=structure,
    )


def _site(name: names.SiteName) -> model.Site:
    master = name == "s0"
    return model.Site(type="master_communication" if master else "communication", domains=("bench",) if master else ())


def _program(rng: random.Random) -> model.Role:
    params = {"command": ["/usr/bin/env", "--", _text(rng, _TEXT_BYTES)]}
    return model.Role(type=names.RoleTypeName("process"), params=params)


def touched(document: model.Document, seed: int = 7) -> model.Document:
    """Return a copy with one parameter of one program changed."""
    rng = random.Random(f"{seed}/touched")
    name = rng.choice(sorted(name for name, role in document.roles.items() if role.type == "process"))
    return msgspec.structs.replace(document, roles={**document.roles, name: _program(rng)})


def _document(shape: Shape, rng: random.Random) -> model.Document:
    spare_bytes = shape.size_bytes - SIZE_BYTES_MIN
    count = max(1, min(shape.servers, spare_bytes // SERVER_BYTES))
    structure: dict[names.SiteName, dict[names.ServerName, tuple[names.RoleName, ...]]] = {}
    servers: dict[names.ServerName, model.Server] = {}
    roles: dict[names.RoleName, model.Role] = {}
    for number in range(count):
        site, server = names.SiteName(f"s{number % shape.sites}"), names.ServerName(f"a{number}")
        servers[server] = model.Server(interfaces={"lan": f"10.{number >> 14}.{number >> 7 & 127}.{number & 127}"})
        placed = tuple(names.RoleName(f"r{number}-{place}") for place in range(ROLES if spare_bytes > 0 else 1))
        roles |= {name: _role(rng) for name in placed}
        structure.setdefault(site, {})[server] = placed
    return model.Document(
        schema=model.SCHEMA,
        general=model.General(master_domain="bench"),
        sites={site: model.Site(type="communication") for site in structure},
        servers=servers,
        roles=roles,
        structure=structure,
    )


def _role(rng: random.Random) -> model.Role:
    return model.Role(type=names.RoleTypeName("process"), params={"text": _text(rng, _TEXT_BYTES)})


def _small(document: model.Document, rng: random.Random) -> model.Document:
    """Return a copy with one parameter of one role changed."""
    name = rng.choice(sorted(document.roles))
    return msgspec.structs.replace(document, roles={**document.roles, name: _role(rng)})


def _filled_up(document: model.Document, filling: str, size_bytes: int) -> bytes:
    """Return the document's canonical bytes, padded to the requested size with text from `filling`."""
    missing = size_bytes - len(_with_filling(document, ""))
    if missing < 0:
        least = size_bytes - missing
        raise programs.FailedError(f"the document size {size_bytes} is too small (minimum {least} bytes)")
    return _with_filling(document, filling[:missing])


def _with_filling(document: model.Document, text: str) -> bytes:
    return model.canonical(msgspec.structs.replace(document, aliases=model.Aliases(paths={"filling": text})))


def _text(rng: random.Random, size: int) -> str:
    """Return random printable text without characters that JSON escapes."""
    return base64.b85encode(rng.randbytes(size)).decode()[:size]
