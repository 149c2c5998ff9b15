"""Reads the list of members and their secret, and passes both from `tiercast store form` to the coordinator.

Invariant: the secret stays in the user's file. Only its path is stored, and no message contains it.
"""

import errno
import os
import pathlib
from collections.abc import Mapping

import msgspec

from coordinator.auth import pods
from tiercast import errors
from tiercast.common import settings
from tiercast_core import names
from tiercast_core.host import disk
from tiercast_core.support import dns_names

FILE = "run/members.json"
SECRET_MIN_BYTES = 32  # a recorded exchange lets an eavesdropper test guesses
_SECRET_MAX_BYTES = 4096
_POD_CREDENTIALS = "/var/run/secrets/kubernetes.io/serviceaccount"
_EXAMPLE = "list three or five DNS names, as in c1.acme.example,c2.acme.example,c3.acme.example"


class MemberList(msgspec.Struct, frozen=True):
    """The DNS names of all members in sorted order, and this member's own settings."""

    members: tuple[str, ...]
    own: str
    secret_file: str
    cluster_address: str = ""
    chart_access: pods.ChartAccess | None = None

    def read_secret(self) -> bytes:
        """Return the secret that the file has now. Raises `UsageError` if it is unreadable or too short."""
        hint = "create the file with `openssl rand -hex 32`, and give every member the same file"
        try:
            with pathlib.Path(self.secret_file).open("rb") as file:
                secret = file.read(_SECRET_MAX_BYTES + 1)
        except OSError as error:  # without the path, which may be the secret by mistake
            reason = os.strerror(error.errno or errno.EIO)
            raise errors.UsageError(f"cannot read the file with the secret: {reason.lower()}", hint=hint) from None
        if len(secret) > _SECRET_MAX_BYTES or len(secret.strip()) < SECRET_MIN_BYTES:
            raise errors.UsageError(
                f"the secret must have between {SECRET_MIN_BYTES} and {_SECRET_MAX_BYTES} bytes", hint=hint
            )
        return secret.strip()


def server_name(member: str) -> names.ServerName:
    """Return the name of a member's server, which is the first part of its DNS name."""
    return names.ServerName(member.partition(".")[0])


def parse(text: str, own_name: str, secret_file: pathlib.Path, cluster_address: str = "") -> MemberList:
    """Parse a list of DNS names, one of which begins with `own_name`. Raises `UsageError` if the list is invalid."""
    members = tuple(sorted(text.lower().replace(",", " ").split()))
    for member in members:
        if dns_names.find_problem(member) or not dns_names.is_name(member):
            raise errors.UsageError(f"the member {member[:80]!r} is not a usable DNS name", hint=_EXAMPLE)
    if len(members) not in {3, 5}:
        raise errors.UsageError(f"a cluster must have 3 or 5 members, not {len(members)}", hint=_EXAMPLE)
    by_server = {server_name(member): member for member in members}
    if len(by_server) < len(members):
        raise errors.UsageError("the first parts of the members' names must differ, because they name the servers")
    if (own := by_server.get(server_name(own_name.lower()))) is None:
        raise errors.UsageError(
            f"this machine is called {own_name[:80]!r}, but the members are {', '.join(by_server)}",
            hint="set its host name or TIERCAST_NAME to one of these names",
        )
    return MemberList(members, own, str(secret_file.absolute()), cluster_address)


def with_chart(members: MemberList, config_map: str, environment: Mapping[str, str]) -> MemberList:
    """Add the means to read the chart's ConfigMap. Raises `UsageError` outside a pod, or for an invalid name."""
    host, port = (environment.get(f"KUBERNETES_SERVICE_{part}") for part in ("HOST", "PORT"))
    if not (host and port and all(config_map.partition("/"))):
        raise errors.UsageError("the chart's settings must be named as NAMESPACE/NAME, and can only be read in a pod")
    url = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    return msgspec.structs.replace(members, chart_access=pods.ChartAccess(config_map, url, _POD_CREDENTIALS))


def save(layout: settings.ServerDirectoryLayout, members: MemberList) -> None:
    """Store the list for the coordinator. Raises `OSError` on failure."""
    if load(layout) != members:  # so that a server can start on a full disk
        disk.DirectoryDisk(layout.root).write(FILE, msgspec.json.encode(members))


def load(layout: settings.ServerDirectoryLayout) -> MemberList | None:
    """Return the stored list, or None if there is none or it is damaged."""
    try:
        return msgspec.json.decode((layout.root / FILE).read_bytes(), type=MemberList)
    except FileNotFoundError, msgspec.DecodeError:
        return None
