"""Implements `server join`, which turns this machine into a server by means of a join token.

The private key is created and stored before the first request. If a response is lost, a second attempt with the
same token therefore sends the same key and receives the same identity.

The token's secret never leaves this machine, and requests go only to servers whose root certificate matches the
fingerprint in the token. The directory becomes a server directory only when the last file has been written.
"""

import contextlib
from collections.abc import Callable

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from nodeagent.main import join_client, leave_system, run_server
from tiercast import errors
from tiercast.common import backoff, limits, redaction, settings, wording
from tiercast.connection import http_proxy
from tiercast_core import effects, names
from tiercast_core.host import disk, file_status, proxy_setting, staging
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import join_messages, objects
from tiercast_core.trust import authority, certificates, join_lines, signing

KEY_FILE = "joining/server.key"
LINE_FILE = "identity/line"
"""The file that holds the id of the join token with which this server joined."""
LEFT_OVER = frozenset({"joining", "lock", "logs", "state", proxy_setting.FILE, *staging.FOUND})
"""The entries that a directory may already contain before a join, including those that `server leave` keeps."""
PAUSE_MIN_S, PAUSE_MAX_S = 0.2, 5.0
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


class JoinOptions(msgspec.Struct, frozen=True):
    """The options of `tiercast server join`."""

    line: join_lines.JoinToken
    places: tuple[join_client.ServerAddress, ...]
    """The addresses to try, in order."""
    timeout_s: float
    any_clock: bool = False
    local_address: str | None = None
    proxy: http_proxy.Proxy | None = None


class Dependencies(msgspec.Struct, frozen=True):
    """The clock, random source, sleep function and progress callback that `join` uses."""

    clock: effects.Clock
    random: effects.Random
    sleep: Callable[[float], None]
    tell: Callable[[str], None]


class JoinResult(msgspec.Struct, frozen=True):
    server_id: names.ServerId
    name: str
    state: str
    again: bool = False
    """Whether the server had already joined with this token."""


def as_json(joined: JoinResult) -> str:
    """Format the result of `tiercast server join` as JSON, for `-o json`."""
    return msgspec.json.encode(joined).decode()


class _TemporaryError(Exception):
    """A temporary error, after which the join is retried."""


class _StandbyError(_TemporaryError):
    """A server of this system responded, but it could not reach an active coordinator."""


def join(layout: settings.ServerDirectoryLayout, wanted: JoinOptions, means: Dependencies) -> JoinResult:
    """Join this machine to the system, and create the server's directory.

    Raises `InUseError` if the directory is already in use, `IdentityError` if a server does not match the join
    token, `NoCoordinatorError` after the timeout, or the error with which the coordinator rejects the token.
    """
    layout.check()
    before = _earlier_result(layout, wanted.line)
    root = disk.DirectoryDisk(layout.root)
    if before is not None:
        root.remove(KEY_FILE)
        return before
    key_pem = root.read(KEY_FILE)
    if key_pem is None:
        key_pem = certificates.new_key()
        root.write(KEY_FILE, key_pem)
    place, cluster, grant = _obtain_grant(wanted, key_pem, means)
    identity = authority.Identity(grant.server_id, cluster, key_pem, grant.certificate_pem, grant.ca_pem)
    others = tuple(item for item in wanted.places if item != place)
    addresses = ((place.address, place.port), *((item.address, item.port) for item in others), *grant.parents)
    bundle = authority.EnrollmentBundle(identity, grant.trust, grant.admission, tuple(dict.fromkeys(addresses)))
    proxy_setting.store(layout.root, wanted.proxy)
    root.write(LINE_FILE, wanted.line.id.encode())
    run_server.adopt(layout, bundle)
    root.remove(KEY_FILE)
    return JoinResult(grant.server_id, grant.name, grant.state)


def _earlier_result(layout: settings.ServerDirectoryLayout, line: join_lines.JoinToken) -> JoinResult | None:
    """Check whether an earlier join with the token `line` has already succeeded in this directory. Return the
    result of that join, or None if the directory is unused.

    Raises `InUseError` if the directory contains another server or unrelated files.
    """
    if not file_status.exists(layout.root):
        return None
    hint = "choose another directory with --dir, or remove this one if you are sure that it is not needed"
    if not file_status.is_dir(layout.root):
        raise errors.InUseError(f"{layout.root} is not a directory", hint=hint)
    leave_system.check_no_unfinished_leave(layout)
    root = disk.DirectoryDisk(layout.root)
    if root.read(authority.DIRECTORY + "server.pem") is None:
        result = {path.name for path in layout.root.iterdir()} - LEFT_OVER - {"identity"}
        if result:
            raise errors.InUseError(
                f"{layout.root} is not empty: it contains {wording.listing(sorted(result))}", hint=hint
            )
        return None
    identity = authority.Identity.load(root)
    if root.read(LINE_FILE) != line.id.encode():
        raise errors.InUseError(f"{layout.root} already belongs to server {identity.server_id}", hint=hint)
    trust, admission = root.read(authority.TRUST_FILE), root.read(authority.ADMISSION_FILE)
    keyring = signing.Keyring.from_trusted_bundle(trust or b"", identity.cluster)
    membership = _verify_membership(keyring, admission or b"", identity.server_id)
    return JoinResult(identity.server_id, membership.name, membership.state.value, again=True)


def _verify_membership(keyring: signing.Keyring, raw: bytes, server_id: names.ServerId) -> objects.Admission:
    """Verify and return this server's membership record. Raises `SignatureError` if the record is invalid or
    belongs to another server.
    """
    signed = mirror.verify(raw, keyring)
    if not isinstance(signed, mirror.SignedAdmission) or signed.content.server_id != server_id:
        raise errors.SignatureError("this server received a membership record that belongs to another server")
    return signed.content


def _obtain_grant(
    wanted: JoinOptions, key_pem: bytes, dependencies: Dependencies
) -> tuple[join_client.ServerAddress, names.ClusterId, join_messages.Grant]:
    """Send the join request to each address in turn, until one request succeeds or the timeout expires. Return that
    address, the cluster id and the new server's credentials. Raises the same errors as `join`.
    """
    deadline, last_error = dependencies.clock.monotonic() + wanted.timeout_s, ""
    pauses_s = backoff.delays_s(PAUSE_MIN_S, PAUSE_MAX_S)
    while True:
        fatal: errors.TiercastError | None = None
        for place in wanted.places:
            try:
                cluster, grant = _request_with_agent_fallback(place, wanted, key_pem, dependencies.clock)
            except _TemporaryError as reason:
                if redaction.reason(reason) != last_error:
                    last_error = redaction.reason(reason)
                    dependencies.tell(f"{last_error}; retrying")
            except errors.TiercastError as problem:
                fatal = fatal or problem
            else:
                return place, cluster, grant
        if fatal is not None:
            raise fatal
        pause_s = next(pauses_s)
        wait_s = dependencies.random.uniform(pause_s / 2, pause_s)
        if dependencies.clock.monotonic() + wait_s > deadline:
            hint = (
                "run the command again with the same join token; if the address has changed, pass any server of the "
                "system with --at"
            )
            raise errors.NoCoordinatorError(f"{last_error} (waited {wanted.timeout_s:g} s)", hint=hint)
        dependencies.sleep(wait_s)


def _request_with_agent_fallback(
    place: join_client.ServerAddress, wanted: JoinOptions, key_pem: bytes, clock: effects.Clock
) -> tuple[names.ClusterId, join_messages.Grant]:
    """Send the join request to one address. If a standby coordinator responds, send the request again to the server
    agent on the same machine. That agent can forward the request to the active coordinator.
    """
    try:
        return _request_grant(place, wanted, key_pem, clock)
    except _StandbyError:
        shell = join_client.ServerAddress(place.address, limits.PORT_SHELL)
        if shell not in wanted.places:
            with contextlib.suppress(_TemporaryError, errors.IdentityError):
                return _request_grant(shell, wanted, key_pem, clock)
        raise


def _request_grant(
    place: join_client.ServerAddress, wanted: JoinOptions, key_pem: bytes, clock: effects.Clock
) -> tuple[names.ClusterId, join_messages.Grant]:
    """Send one join request. Raises `_TemporaryError`, `IdentityError`, or the error with which the coordinator
    rejects the request.
    """
    try:
        with join_client.JoinConnection(place, wanted.local_address, wanted.proxy) as connection:
            cluster, ca_pem = connection.verify_server(wanted.line.pin)
            request, public = _build_join_request(wanted, key_pem, cluster, clock)
            answer = connection.send_request(request)
    except errors.UnreachableError as problem:
        raise _TemporaryError(problem.message) from problem
    if answer.code:
        raise _rejection_error(place, answer)
    grant = _verify_grant(wanted.line, cluster, public, answer.data)
    if grant.ca_pem != ca_pem:
        raise errors.IdentityError(f"{place}: the certificate was not issued by the CA named in the join token")
    return cluster, grant


def _build_join_request(
    wanted: JoinOptions, key_pem: bytes, cluster: names.ClusterId, clock: effects.Clock
) -> tuple[join_messages.Request, bytes]:
    csr = x509.load_pem_x509_csr(certificates.signing_request(key_pem, "joining"))
    public = csr.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    wall = 0.0 if wanted.any_clock else clock.wall()
    proof = join_lines.request_proof(wanted.line, cluster, public, wall)
    der = csr.public_bytes(serialization.Encoding.DER)
    return join_messages.Request(wanted.line.id, der, wall, proof), public


def _rejection_error(place: join_client.ServerAddress, answer: join_messages.Answer) -> Exception:
    """Return the exception for a rejected join request. The rejection comes from the coordinator, or from a server
    that could not reach the coordinator.
    """
    try:
        problem = msgspec.json.decode(answer.data, type=join_messages.Problem)
    except msgspec.DecodeError:
        problem = join_messages.Problem()
    if answer.code in errors.RECOVERABLE:
        error_type = _StandbyError if answer.code == errors.NoCoordinatorError.code else _TemporaryError
        return error_type(f"{place}: no coordinator is available" + (f" ({problem.detail})" if problem.detail else ""))
    kind = _BY_CODE.get(answer.code, errors.NotAllowedError)
    return kind(problem.detail or f"{place} rejected the request ({answer.code})", hint=problem.hint)


def _verify_grant(
    line: join_lines.JoinToken, cluster: names.ClusterId, public: bytes, data: bytes
) -> join_messages.Grant:
    """Verify and decode the response to a successful join request, which contains the new server's credentials.

    The response must prove that its sender knows the join token's secret. Raises `SignatureError` if the response
    comes from another system.
    """
    try:
        sealed = msgspec.json.decode(data, type=join_messages.AuthenticatedGrant)
    except msgspec.DecodeError as error:
        raise errors.ProtocolError(
            f"cannot read the response to the join request: {redaction.reason(error)}"
        ) from error
    if not join_lines.proofs_equal(join_lines.grant_proof(line, cluster, public, sealed.grant), sealed.proof):
        raise errors.SignatureError("the response did not come from the system that created this join token")
    grant = join_messages.decode_grant(sealed.grant)
    _verify_membership(signing.Keyring.from_trusted_bundle(grant.trust, cluster), grant.admission, grant.server_id)
    return grant
