"""A blocking client of the server agent's local socket, with the types and errors of the API. The protocol is in
`portable.agent`.
"""

import contextlib
import os
from collections.abc import Callable, Generator, Iterator, Mapping

import msgspec

from tiercast import errors
from tiercast.api import kv, service_messages
from tiercast.common import settings
from tiercast.connection.portable import agent, exceptions, runtimes

VARIABLE = "TIERCAST_SOCKET"


def path(environment: Mapping[str, str], directory: str | None) -> str:
    """Return the path of the server agent's socket that the current user can open. Raises `UsageError` if there is
    no such socket.
    """
    with converting_errors():
        agent.check_platform()
    if directory is None and (socket_path := settings.variable(environment, VARIABLE)):
        return socket_path
    layout = settings.ServerDirectoryLayout(settings.read(environment, {"dir": directory}).dir)
    is_other_user = os.access(layout.keys_socket, os.F_OK) and not os.access(layout.run, os.X_OK)
    return str(layout.keys_socket) if is_other_user else layout.socket("view")


def _convert_error(error: exceptions.TiercastError) -> errors.TiercastError:
    kind: type[errors.TiercastError] = getattr(errors, type(error).__name__)
    return kind(error.message, hint=error.hint)


@contextlib.contextmanager
def converting_errors() -> Iterator[None]:
    """Raise the errors of `portable.agent` as the classes of `tiercast.errors`."""
    try:
        yield
    except exceptions.TiercastError as error:
        raise _convert_error(error) from error.__cause__


def ask(place: str, request: Mapping[str, object]) -> bytes:
    """Send a request to the server agent and return its response. Raises `TiercastError` if the agent is
    unreachable or reports an error.
    """
    with converting_errors():
        return runtimes.run(agent.ask(runtimes.BLOCKING, place, request))


def read_published_keys(place: str, key: str, *, prefix: bool) -> kv.LocalKeys:
    """Read published keys from the server agent. Raises the same errors as `ask`."""
    with converting_errors():
        line = runtimes.run(agent.read(runtimes.BLOCKING, place, key, prefix=prefix))
    return msgspec.json.decode(line, type=kv.LocalKeys)


def write(place: str, kind: str, key: str, value: bytes, wait_s: float) -> kv.LocalWrite:
    """Write a reported key or an outbox entry, and wait up to `wait_s` seconds for the coordinator to commit it.

    Raises `UnknownOutcomeError` if the agent has not responded. After any other `TiercastError`, nothing was written.
    """
    with converting_errors():
        request = agent.write_request(kind, key, value, wait_s)
        line = runtimes.run(agent.write(runtimes.BLOCKING, place, request, wait_s))
    return msgspec.json.decode(line, type=kv.LocalWrite)


def send(
    place: str, prefix: str, value: bytes, wait_s: float, sender_id: str | None, retry_s: float | None = None
) -> kv.LocalWrite:
    """Like `write`, for an outbox entry. The call waits through a restart of the server agent, or for `retry_s`."""
    with converting_errors():
        line = runtimes.run(
            agent.Sending(runtimes.BLOCKING, place, wait_s, retry_s, keep=False).send(prefix, value, sender_id)
        )
    return msgspec.json.decode(line, type=kv.LocalWrite)


def watch(
    place: str,
    key: str,
    *,
    prefix: bool,
    on_outage: Callable[[str], None] = lambda _reason: None,
    runtime: runtimes.Runtime = runtimes.BLOCKING,
    previous: bool = False,
) -> Iterator[kv.LocalChanges]:
    """Yield the changes of published keys that the server agent reports. Once the agent has responded for the first
    time, the watch reconnects automatically whenever the agent restarts.
    """
    with converting_errors():
        for line in agent.watch(place, key, prefix=prefix, previous=previous, on_outage=on_outage, runtime=runtime):
            yield msgspec.json.decode(line, type=kv.LocalChanges)


def services(place: str, template: str = "") -> service_messages.ServiceList:
    """Return the site's services of a role template, or all services. Raises the same errors as `ask`."""
    with converting_errors():
        line = runtimes.run(agent.services(runtimes.BLOCKING, place, template))
    return msgspec.json.decode(line, type=service_messages.ServiceList)


def read_names(place: str, template: str = "") -> service_messages.LocalNames:
    """Return the server's name and site, and look up the name of a service. Raises the same errors as `ask`."""
    return msgspec.json.decode(ask(place, {"get": "names", "like": template}), type=service_messages.LocalNames)


def watch_services(
    place: str,
    template: str = "",
    *,
    on_outage: Callable[[str], None] = lambda _reason: None,
    runtime: runtimes.Runtime = runtimes.BLOCKING,
) -> Generator[service_messages.ServiceList, None, None]:
    """Yield the result of `services` at once and after each change. The watch reconnects like `watch`."""
    with converting_errors():
        for line in agent.watch_services(place, template, on_outage=on_outage, runtime=runtime):
            yield msgspec.json.decode(line, type=service_messages.ServiceList)
