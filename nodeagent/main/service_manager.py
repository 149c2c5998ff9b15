"""Notifies the service manager that started the server agent, through the socket of sd_notify(3).

Without a service manager, the calls do nothing. Child processes do not inherit the socket, so only the server
agent reports for the service.
"""

import contextlib
import os
import socket
from collections.abc import MutableMapping

SEND_S = 1.0
REPORT_S = 6.0  # between two reads of the status


class Manager:
    """Sends sd_notify(3) messages to the service manager, such as systemd. Create only one instance per process."""

    def __init__(self, environment: MutableMapping[str, str], *, stop_nodes: bool = False) -> None:
        """Read `NOTIFY_SOCKET` and the watchdog variables, and remove them from `environment` so that child
        processes do not inherit them.
        """
        self.stop_nodes = stop_nodes
        """Whether the worker processes must stop together with the server agent, as in a container."""
        self._address = environment.pop("NOTIFY_SOCKET", "")
        watched_us, pid = environment.pop("WATCHDOG_USEC", ""), environment.pop("WATCHDOG_PID", "")
        is_watched = watched_us.isdecimal() and pid in {"", str(os.getpid())}
        self._watchdog_s = int(watched_us) / 1e6 if is_watched else 0.0
        self._status = ""

    @property
    def is_present(self) -> bool:
        """Whether there is a service manager to notify."""
        return bool(self._address)

    @property
    def watchdog_interval_s(self) -> float:
        """The interval at which `notify_alive` must be called, which is a third of the watchdog's timeout."""
        return min(REPORT_S, self._watchdog_s / 3) if self._watchdog_s else REPORT_S

    def notify_ready(self) -> None:
        """Tell the service manager that the server agent has finished starting."""
        self._notify("READY=1")

    def notify_alive(self, status: str) -> None:
        """Reset the service manager's watchdog, and set the line that `systemctl status` shows. Call this method
        from the server agent's main event loop, so that the watchdog fires if that loop hangs.
        """
        changed = [f"STATUS={' '.join(status.split())}"] if status != self._status else []
        self._status = status
        self._notify(*changed, *(["WATCHDOG=1"] if self._watchdog_s else []))

    def notify_stopping(self, status: str) -> None:
        """Tell the service manager that the server agent is stopping on request, and set the line that `systemctl
        status` shows.
        """
        self._notify("STOPPING=1", f"STATUS={status}")

    def _notify(self, *lines: str) -> None:
        if not self._address or not lines:
            return
        address = f"\0{self._address[1:]}" if self._address.startswith("@") else self._address
        with (
            contextlib.suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sending,
        ):
            sending.settimeout(SEND_S)
            sending.connect(address)
            sending.send("\n".join(lines).encode())
