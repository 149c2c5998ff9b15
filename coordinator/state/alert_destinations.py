"""Defines the record of where a receiver's open alerts were sent. The record outlives the receiver until the alerts
are resolved.
"""

import msgspec

from coordinator.store import port
from tiercast_core.document import receivers

PREFIX = b"/private/alert-destinations/"


class Destination(msgspec.Struct, frozen=True):
    """The settings of a receiver that are needed to resolve its alerts."""

    url: str
    secret: str
    is_api: bool
    """Whether the format is `alertmanager-api` instead of `alertmanager`."""
    ca: str = ""
    proxy: str = ""
    web_url: str = ""

    def as_receiver(self) -> receivers.Receiver:
        return receivers.Receiver(
            receivers.SecretUrl(self.secret) if self.secret else self.url,
            "alertmanager-api" if self.is_api else "alertmanager",
            ca=self.ca,
            proxy=self.proxy,
            web_url=self.web_url,
        )


def describe(receiver: receivers.Receiver) -> Destination | None:
    """Return the destination of a receiver, or None if it gets only text and therefore keeps no alerts open."""
    is_api = receiver.format == "alertmanager-api"
    if not (is_api or receiver.format == "alertmanager"):
        return None
    url = receiver.url if isinstance(receiver.url, str) else ""
    return Destination(url, receiver.secret, is_api, receiver.ca, receiver.proxy, receiver.web_url)


async def load_receivers_by_secret(store: port.Store) -> dict[str, str]:
    """Return the secrets that hold the URL of a destination, each with the name of one receiver."""
    return {
        secret: item.key.removeprefix(PREFIX).decode()
        for item in (await store.scan(PREFIX)).items
        if (secret := msgspec.msgpack.decode(item.value, type=Destination).secret)
    }
