"""The parameters of the readiness and health probes of a `process` role. This module is cheap to import."""

from typing import Annotated, Literal

import msgspec

from coordinator import role
from nodeagent.roles import durations

Text = Annotated[str, msgspec.Meta(min_length=1)]
Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]
Duration = Annotated[str, msgspec.Meta(pattern=durations.PATTERN, examples=["500ms", "1s", "5m"])]
Count = Annotated[int, msgspec.Meta(ge=1, le=1000)]
INTERVAL_MIN_S = 0.1
KINDS = ("tcp", "exec", "after", "http", "notify", "done")


class Http(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An HTTP probe. It succeeds if a GET request to the role's address returns an accepted status."""

    port: Port
    path: Annotated[
        str, msgspec.Meta(pattern=r"^/[!-~]*$(?!\n)", max_length=2000, examples=["/health", "/ready?full=1"])
    ] = "/"
    host: Annotated[
        str, msgspec.Meta(pattern=r"^[!-~]*$(?!\n)", max_length=255, examples=["shop.example.com"])
    ] = ""
    """The `Host` header. The default is the role's address and the port."""
    status: tuple[Annotated[int, msgspec.Meta(ge=100, le=599)], ...] = ()
    """The accepted status codes. The default is any code from 200 to 399."""


class Ready(role.Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A check of whether a program is ready or healthy. Set exactly one of `tcp`, `exec`, `after`, `http`, `notify` and `done`."""

    tcp: Port | None = None
    """The probe succeeds if the role's address accepts connections on this port."""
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
        if self.restart_after is not None and not self.repeats:
            raise ValueError("restart_after requires a probe that can be repeated: tcp, exec or http")

    @property
    def repeats(self) -> bool:
        """Return whether the probe can be run repeatedly, which is true of `tcp`, `exec` and `http`."""
        return self.exec is not None or self.port is not None

    @property
    def port(self) -> int | None:
        """The port of the role's address that is probed, if any."""
        return self.http.port if self.http is not None else self.tcp
