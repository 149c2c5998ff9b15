"""`server join`: make this machine a server, with a join line from an administrator.

The private key is created and stored here before the first request, so that a lost answer does no harm: the same line
sends the same key again and returns the same identity. Laws: the secret never leaves this machine; requests go only
to servers whose root the line pins; the directory becomes a server's with the last file written, or not at all.
"""

import contextlib
from collections.abc import Callable

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from coordinator import effects, errors, limits, names
from coordinator.host import disk, settings, staging
from coordinator.propagation import mirror
from coordinator.propagation.protocol import join_messages, objects
from coordinator.support import redaction
from coordinator.trust import authority, certificates, join_lines, signing
from nodeagent.main import join_client, leave_system, run_server

KEY_FILE = "joining/server.key"
LINE_FILE = "identity/line"
"""The id of the line with which this server joined."""
LEFT_OVER = frozenset({"joining", "lock", "logs", "state", *staging.FOUND})
"""Names that may exist in a directory before a join; `server leave` leaves the last ones."""
PAUSE_MIN_S, PAUSE_MAX_S = 0.2, 5.0
PASSING = frozenset(
    {
        "unreachable",
        "lost",
        "timed_out",
        "busy",
        "no_coordinator",
        "no_quorum",
        "needs_recovery",
        "unknown_outcome",
    }
)
"""Codes of temporary errors, after which the request is repeated."""
_BY_CODE: dict[str, type[errors.TiercastError]] = {
    kind.code: kind
    for kind in (
        errors.UnauthenticatedError,
        errors.NotAllowedError,
        errors.ConflictError,
        errors.ClockSkewError,
        errors.UsageError,
        errors.NoSpaceError,
        errors.ProtocolError,
    )
}


class Wanted(msgspec.Struct, frozen=True):
    """The options of the command."""

    line: join_lines.Line
    places: tuple[join_client.Place, ...]
    """The addresses to try, in order."""
    timeout_s: float
    any_clock: bool = False
    local_address: str | None = None


class Means(msgspec.Struct, frozen=True):
    """The means of the process that a join uses."""

    clock: effects.Clock
    random: effects.Random
    sleep: Callable[[float], None]
    tell: Callable[[str], None]


class Joined(msgspec.Struct, frozen=True):
    server_id: names.ServerId
    name: str
    state: str
    again: bool = False
    """The server had joined with this line before."""


def as_json(joined: Joined) -> str:
    """For programs."""
    return msgspec.json.encode(joined).decode()


class _PassingError(Exception):
    """A temporary error, with its reason for people."""


class _StandbyError(_PassingError):
    """A server of this system answers, and no active MIC does."""


def join(layout: settings.Layout, wanted: Wanted, means: Means) -> Joined:
    """Raises `InUseError`, `IdentityError`, `NoCoordinatorError` after the timeout, and MIC's refusals of the line."""
    layout.check()
    before = _before(layout, wanted.line)
    root = disk.DirectoryDisk(layout.root)
    if before is not None:
        root.remove(KEY_FILE)
        return before
    key_pem = root.read(KEY_FILE)
    if key_pem is None:
        key_pem = certificates.new_key()
        root.write(KEY_FILE, key_pem)
    place, cluster, grant = _granted(wanted, key_pem, means)
    identity = authority.Identity(grant.server_id, cluster, key_pem, grant.certificate_pem, grant.ca_pem)
    others = tuple(item for item in wanted.places if item != place)
    points = ((place.address, place.port), *((item.address, item.port) for item in others), *grant.parents)
    bundle = authority.Bundle(identity, grant.trust, grant.admission, tuple(dict.fromkeys(points)))
    root.write(LINE_FILE, wanted.line.id.encode())
    run_server.adopt(layout, bundle)
    root.remove(KEY_FILE)
    return Joined(grant.server_id, grant.name, grant.state)


def _before(layout: settings.Layout, line: join_lines.Line) -> Joined | None:
    """The result of an earlier join with this line in this directory. Raises `InUseError` if the directory has other
    content.
    """
    if not layout.root.exists():
        return None
    hint = "name another directory with --dir, or remove it if it is really not needed"
    if not layout.root.is_dir():
        raise errors.InUseError(f"{layout.root} is no directory", hint=hint)
    leave_system.check_not_begun(layout)
    root = disk.DirectoryDisk(layout.root)
    if root.read(authority.DIRECTORY + "server.pem") is None:
        result = {path.name for path in layout.root.iterdir()} - LEFT_OVER - {"identity"}
        if result:
            raise errors.InUseError(
                f"{layout.root} is not empty (got {', '.join(sorted(result)[:5])})", hint=hint
            )
        return None
    identity = authority.Identity.load(root)
    if root.read(LINE_FILE) != line.id.encode():
        raise errors.InUseError(f"{layout.root} belongs to server {identity.server_id} already", hint=hint)
    trust, admission = root.read(authority.TRUST_FILE), root.read(authority.ADMISSION_FILE)
    keyring = signing.Keyring.trusting(trust or b"", identity.cluster)
    seat = _seat(keyring, admission or b"", identity.server_id)
    return Joined(identity.server_id, seat.name, seat.state.value, again=True)


def _seat(keyring: signing.Keyring, raw: bytes, server_id: names.ServerId) -> objects.Admission:
    """The server's own admission. Raises `SignatureError`."""
    signed = mirror.verify(raw, keyring)
    if not isinstance(signed, mirror.SignedAdmission) or signed.content.server_id != server_id:
        raise errors.SignatureError("the admission is another server's")
    return signed.content


def _granted(
    wanted: Wanted, key_pem: bytes, means: Means
) -> tuple[join_client.Place, names.ClusterId, join_messages.Grant]:
    """Try one address after the other, repeatedly. Raises like `join`."""
    end, pause_s, passing = means.clock.monotonic() + wanted.timeout_s, PAUSE_MIN_S, ""
    while True:
        fatal: errors.TiercastError | None = None
        for place in wanted.places:
            try:
                cluster, grant = _request_on_machine(place, wanted, key_pem, means.clock)
            except _PassingError as reason:
                if redaction.reason(reason) != passing:
                    passing = redaction.reason(reason)
                    means.tell(f"{passing}, will retry")
            except errors.TiercastError as problem:
                fatal = fatal or problem
            else:
                return place, cluster, grant
        if fatal is not None:
            raise fatal
        wait_s = means.random.uniform(pause_s / 2, pause_s)
        if means.clock.monotonic() + wait_s > end:
            hint = "say the same line again, with --at and any server of the system if that one has moved"
            raise errors.NoCoordinatorError(f"{passing} (waited {wanted.timeout_s:g} s)", hint=hint)
        means.sleep(wait_s)
        pause_s = min(PAUSE_MAX_S, pause_s * 2)


def _request_on_machine(
    place: join_client.Place, wanted: Wanted, key_pem: bytes, clock: effects.Clock
) -> tuple[names.ClusterId, join_messages.Grant]:
    """A standby MIC carries no request, so ask the ServerShell of its machine then. Raises as `_request_grant`."""
    try:
        return _request_grant(place, wanted, key_pem, clock)
    except _StandbyError:
        shell = join_client.Place(place.address, limits.PORT_SHELL)
        if shell not in wanted.places:
            with contextlib.suppress(_PassingError, errors.IdentityError):
                return _request_grant(shell, wanted, key_pem, clock)
        raise


def _request_grant(
    place: join_client.Place, wanted: Wanted, key_pem: bytes, clock: effects.Clock
) -> tuple[names.ClusterId, join_messages.Grant]:
    """Raises `_PassingError`, `IdentityError`, and MIC's refusals."""
    try:
        with join_client.Knock(place, wanted.local_address) as knock:
            cluster, ca_pem = knock.vouched(wanted.line.pin)
            request, public = _request(wanted, key_pem, cluster, clock)
            answer = knock.ask(request)
    except errors.UnreachableError as problem:
        raise _PassingError(problem.message) from problem
    if answer.code:
        raise _refusal(place, answer)
    grant = _opened(wanted.line, cluster, public, answer.data)
    if grant.ca_pem != ca_pem:
        raise errors.IdentityError(f"{place}: the certificate is of another CA than the line pins")
    return cluster, grant


def _request(
    wanted: Wanted, key_pem: bytes, cluster: names.ClusterId, clock: effects.Clock
) -> tuple[join_messages.Request, bytes]:
    csr = x509.load_pem_x509_csr(certificates.signing_request(key_pem, "joining"))
    public = csr.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    wall = 0.0 if wanted.any_clock else clock.wall()
    proof = join_lines.request_proof(wanted.line, cluster, public, wall)
    der = csr.public_bytes(serialization.Encoding.DER)
    return join_messages.Request(wanted.line.id, der, wall, proof), public


def _refusal(place: join_client.Place, answer: join_messages.Answer) -> Exception:
    """The error for a refusal by MIC, or by a server that could not reach it."""
    try:
        problem = msgspec.json.decode(answer.data, type=join_messages.Problem)
    except (msgspec.DecodeError, UnicodeDecodeError):
        problem = join_messages.Problem()
    if answer.code in PASSING:
        passing = _StandbyError if answer.code == errors.NoCoordinatorError.code else _PassingError
        return passing(f"{place}: no coordinator" + (f" ({problem.detail})" if problem.detail else ""))
    kind = _BY_CODE.get(answer.code, errors.NotAllowedError)
    return kind(problem.detail or f"{place} answers {answer.code}", hint=problem.hint)


def _opened(
    line: join_lines.Line, cluster: names.ClusterId, public: bytes, data: bytes
) -> join_messages.Grant:
    """Decrypt the grant, which proves that its sender knows the line's secret. Raises `SignatureError`."""
    try:
        sealed = msgspec.json.decode(data, type=join_messages.Sealed)
    except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
        raise errors.ProtocolError(f"the answer cannot be read: {redaction.reason(wrong)}") from wrong
    if not join_lines.same(join_lines.grant_proof(line, cluster, public, sealed.grant), sealed.proof):
        raise errors.SignatureError("the answer does not come from the system that made this join line")
    grant = join_messages.grant(sealed.grant)
    _seat(signing.Keyring.trusting(grant.trust, cluster), grant.admission, grant.server_id)
    return grant
