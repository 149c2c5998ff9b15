"""The parameters of the probes and metrics of a `process` role. This module is cheap to import."""

import ipaddress
import os
import re
from typing import Annotated, Literal

import msgspec

from nodeagent.roles import durations
from tiercast.common import settings
from tiercast_core import role

Text = Annotated[str, msgspec.Meta(min_length=1)]
Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]
Duration = Annotated[str, msgspec.Meta(pattern=durations.PATTERN, examples=["500ms", "1s", "5m"])]
Count = Annotated[int, msgspec.Meta(ge=1, le=1000)]
INTERVAL_MIN_S = 0.1
STEADY_S = 5.0  # a program often opens its port before it finds out that it cannot work
KINDS = ("tcp", "exec", "after", "http", "notify", "done")


class Http(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An HTTP probe. It succeeds if a GET request returns an accepted status."""

    port: Port
    path: Annotated[
        str, msgspec.Meta(pattern=r"^/[!-~]*$(?!\n)", max_length=2000, examples=["/health", "/ready?full=1"])
    ] = "/"
    host: Annotated[str, msgspec.Meta(pattern=r"^[!-~]*$(?!\n)", max_length=255, examples=["shop.example.com"])] = ""
    """The `Host` header. The default is the probe's address and port."""
    status: tuple[Annotated[int, msgspec.Meta(ge=100, le=599)], ...] = ()
    """The accepted status codes. The default is any code from 200 to 399."""


class Ready(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A check of whether a program is ready or healthy. Set exactly one of `tcp`, `exec`, `after`, `http`, `notify` and
    `done`.
    """

    tcp: Port | None = None
    """The probe succeeds if the program accepts connections on this port."""
    exec: tuple[Text, ...] | None = None
    """The probe succeeds if this command exits with status 0."""
    after: Duration | None = None
    """The probe succeeds if the program is still running after this time."""
    http: Http | None = None
    notify: Literal[True] | None = None
    """The probe succeeds when the program sends `READY=1` to `NOTIFY_SOCKET`, as in sd_notify(3)."""
    done: Literal[True] | None = None
    """The probe succeeds when the program has exited with status 0. Use this for a one-off program such as a
    schema migration.
    """
    address: Annotated[str, msgspec.Meta(examples=["127.0.0.1"])] | None = None
    """The IP address of this server to which a `tcp` or `http` probe connects. The default is the role's address."""
    interval: Duration = "2s"
    """The time between two probes once the program is ready."""
    timeout: Duration = "5s"
    """The time after which a single probe fails."""
    failures: Count = 1
    """The number of consecutive failures after which the role is `degraded`."""
    restart_after: Count | None = None
    """The number of consecutive failures after which the program is restarted. By default it is never restarted."""

    def __post_init__(self) -> None:
        """Raise `ValueError` if the probe is invalid."""
        kinds = [name for name in KINDS if getattr(self, name) is not None]
        if len(kinds) != 1:
            raise ValueError(
                f"a probe must have exactly one of {', '.join(KINDS)}, but this one has {' and '.join(kinds) or 'none'}"
            )
        if self.exec is not None and not self.exec:
            raise ValueError("the exec command of a probe must not be empty")
        for name in ("interval", "timeout"):
            if durations.seconds(getattr(self, name)) < INTERVAL_MIN_S:
                raise ValueError(f"{name} is too short: {getattr(self, name)} (minimum {INTERVAL_MIN_S:g}s)")
        if self.restart_after is not None and not self.is_repeatable:
            raise ValueError("restart_after requires a probe that can be repeated: tcp, exec or http")
        if self.address is not None and self.port is None:
            raise ValueError("address requires a tcp or http probe")
        if self.address is not None and _ip_address(self.address) is None:
            raise ValueError(
                f"the address of a probe must be an IP address such as 127.0.0.1, but it is {self.address[:60]!r}"
            )

    @property
    def is_repeatable(self) -> bool:
        """Return whether the probe can be run repeatedly, which is true of `tcp`, `exec` and `http`."""
        return self.exec is not None or self.port is not None

    @property
    def port(self) -> int | None:
        """The port that is probed, if any."""
        return self.http.port if self.http is not None else self.tcp


class Metrics(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Where a program serves its Prometheus metrics over HTTP."""

    port: Port
    path: Annotated[
        str, msgspec.Meta(pattern=r"^/[!-~]*$(?!\n)", max_length=2000, examples=["/actuator/prometheus"])
    ] = "/metrics"
    address: Annotated[str, msgspec.Meta(examples=["127.0.0.1"])] | None = None
    """The IP address of this server. The default is that of a probe of the same port, or else the role's address."""

    def __post_init__(self) -> None:
        """Raise `ValueError` if the address is invalid."""
        if self.address is not None and _ip_address(self.address) is None:
            raise ValueError(
                f"the address of metrics must be an IP address such as 127.0.0.1, but it is {self.address[:60]!r}"
            )


_QUICK_DEFAULT, _DEFAULT = Ready(after="1s"), Ready(after="10s")


def _is_quick() -> bool:
    return settings.variable(os.environ, settings.QUICK_READINESS) == "1"


def default_ready() -> Ready:
    """Return the probe of a program without `ready`. A probe that the user has written is never the same object."""
    return _QUICK_DEFAULT if _is_quick() else _DEFAULT


def steady_s(probe: Ready) -> float:
    """Return how long a changed program must stay healthy after its probe has succeeded."""
    return 0.0 if probe.after is not None or probe.done or _is_quick() else STEADY_S


def _ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None


def find_warnings(name: str, probe: Ready | None) -> tuple[role.Doubt, ...]:
    """Return a warning if the `Host` header of a probe was probably meant as the address to connect to."""
    if probe is None or probe.http is None or probe.address is not None:
        return ()
    host = probe.http.host
    bare = (host if _ip_address(host) else re.sub(r":[0-9]+$", "", host)).strip("[]")
    address = "127.0.0.1" if bare.lower() == "localhost" else bare
    if _ip_address(address) is None:
        return ()
    return (
        role.Doubt(
            (name, "http", "host"),
            f"`host` only sets the Host header, so the probe connects to the role's address and not to {bare}",
            f"to connect there, write `address: {address}` next to `http`",
        ),
    )
