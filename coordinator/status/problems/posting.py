"""Posts a JSON body to a webhook. Only a coordinator with such a receiver imports this module.

The URL may be a secret, so no result contains any part of it, or any text of the response.
"""

import datetime as dt
import email.utils
from collections.abc import Mapping

import anyio

from coordinator.external import https
from coordinator.status.problems import outbox
from tiercast_core.document import receivers

TIMEOUT_S = 10.0
_REJECTIONS = frozenset({400, 413, 415, 422})
"""These statuses concern the message. Any other status, such as 401 or 404, may end when the receiver is repaired."""


async def send(url: str, body: bytes, receiver: receivers.Receiver, wall: float) -> outbox.Result:
    """Post a body, and return the result. Raises `connections.ServiceRequestError`."""
    route = https.ConnectionOptions(receiver.ca, receiver.proxy)
    try:
        with anyio.fail_after(TIMEOUT_S):
            response = await https.request(url, route, {"Content-Type": "application/json"}, body)
    except TimeoutError:
        return outbox.Result(f"it did not respond within {TIMEOUT_S:g} s")
    status = response.status
    if 200 <= status < 300:
        return outbox.DELIVERED
    if 300 <= status < 400:
        return outbox.Result(f"it responded with a redirect (HTTP status {status}), which is not followed")
    pause_s = _retry_after_s(response.headers, wall) or (outbox.FIRST_RETRY_S if status == 429 else 0.0)
    return outbox.Result(f"it responded with HTTP status {status}", status in _REJECTIONS, pause_s)


def _retry_after_s(headers: Mapping[str, str], wall: float) -> float:
    """Return the pause that the header `Retry-After` asks for, in seconds or as a date. Return 0 if it is invalid."""
    value = headers.get("Retry-After", "").strip()
    try:
        if value.replace(".", "", 1).isdigit():
            return float(value)
        date = email.utils.parsedate_to_datetime(value)
    except ValueError, OverflowError:
        return 0.0
    return max(0.0, date.replace(tzinfo=date.tzinfo or dt.UTC).timestamp() - wall)
