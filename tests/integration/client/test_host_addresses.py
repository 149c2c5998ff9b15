"""How the clients connect to a host name: several addresses, a final dot, a missing port and a wrong certificate."""

import asyncio
import contextlib
import socket
import threading

import pytest

from tiercast import aio, errors
from tiercast.common import clock, limits
from tiercast.connection import api_client, connections, contexts, failover, https, known_addresses
from tiercast.connection.portable import runtimes
from tiercast_core.trust import authority, certificates, tls

pytestmark = pytest.mark.integration
NEVER_S = 600.0
WALL = clock.SystemClock().wall()
AUTHORITY = authority.create_authority("acme", WALL)
ASK = api_client.Ask(path="/livez", timeout_s=NEVER_S, patient=False)


class Network:
    """Listeners on loopback. Every host name resolves to `addresses`."""

    def __init__(self, stack):
        self.stack, self.addresses, self.requests = stack, [], []
        key = certificates.new_key()
        issued = authority.issue_https(AUTHORITY, certificates.public_pem(key), ["10.1.0.11"], ["shop.test"], WALL)
        self._tls = tls.https_context(issued, key)

    def add(self, kind):
        listener = self.stack.enter_context(socket.socket())
        listener.bind(("127.0.0.1", 0))
        self.addresses.append((socket.AF_INET, socket.SOCK_STREAM, 0, "", listener.getsockname()))
        if kind == "serves":
            self.serve(listener)
        elif kind != "refuses":  # the kernel accepts a connection, and nobody responds to it
            listener.listen(0)
        if kind == "drops":  # a full queue makes the kernel drop further connections
            self.stack.enter_context(socket.create_connection(listener.getsockname()))
        return listener

    def serve(self, listener):
        listener.listen()
        thread = threading.Thread(target=self._respond, args=(listener,))
        thread.start()
        self.stack.callback(thread.join)
        self.stack.callback(listener.shutdown, socket.SHUT_RDWR)

    def _respond(self, listener):
        with contextlib.suppress(OSError):
            while connected := listener.accept()[0]:
                with contextlib.suppress(OSError), connected, self._tls.wrap_socket(connected, server_side=True) as end:
                    if request := end.recv(4096):
                        self.requests.append(request)
                        end.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok")


@pytest.fixture
def network(monkeypatch):
    async def resolve(_runtime, _host, _port):
        return made.addresses

    monkeypatch.setattr(https, "CONNECT_S", NEVER_S)
    monkeypatch.setattr(runtimes, "resolve", resolve)
    with contextlib.ExitStack() as stack:
        yield (made := Network(stack))


def client_of(url):
    context = contexts.Context(server=url, ca=AUTHORITY.ca_pem.decode(), token="secret")
    return https.HttpsClient(context, environment={})


@pytest.fixture(params=["blocking", "asyncio"])
def call(request):
    def call(url, ask=ASK):
        with contextlib.closing(client_of(url)) as client:
            return client.call(ask) if request.param == "blocking" else asyncio.run(client.send(aio._Asyncio(), ask))

    return call


@pytest.mark.parametrize("kinds", [("drops",), ("freezes",), ("refuses",), ("drops", "refuses", "freezes")])
def test_a_request_does_not_wait_for_the_silent_addresses_of_a_name(network, call, kinds):
    for kind in (*kinds, "serves"):
        network.add(kind)
    assert call("https://shop.test:1").body == b"ok"
    assert len(network.requests) == 1


def test_an_address_that_restarts_is_tried_again_while_another_is_silent(network, call, monkeypatch):
    restarting, on_ended = network.add("refuses"), failover.Attempts.on_ended
    network.add("drops")

    def start_listening(*arguments, **options):
        monkeypatch.setattr(failover.Attempts, "on_ended", on_ended)
        network.serve(restarting)
        on_ended(*arguments, **options)

    monkeypatch.setattr(failover.Attempts, "on_ended", start_listening)
    assert call("https://shop.test:1").body == b"ok"


def test_the_address_families_take_turns():
    families, tried = (socket.AF_INET6,) * 3 + (socket.AF_INET,) * 2, []

    async def fail(_runtime, address):
        tried.append(address[4][1])
        raise ConnectionRefusedError if address[4][1] == 3 else OSError("no route")

    addresses = [(family, 0, 0, "", ("host", number)) for number, family in enumerate(families)]
    with pytest.raises(ConnectionRefusedError):
        runtimes.run(connections._open_first(runtimes.BLOCKING, addresses, fail))
    assert tried == [0, 3, 1, 4, 2]


def test_a_name_with_a_final_dot_matches_its_certificate(network, call):
    network.add("serves")
    assert call("https://shop.test.:1").body == b"ok"


def test_after_a_mismatch_the_hint_lists_the_names_of_the_certificate_and_no_token_is_sent(network, call):
    network.add("serves")
    network.add("refuses")
    with pytest.raises(errors.IdentityError) as by_request:
        call("https://other.test:1")
    with pytest.raises(errors.IdentityError) as by_check:
        https.find_verified_server(["https://localhost:1"], AUTHORITY.ca_pem.decode())
    for failure in (by_request, by_check):
        assert failure.value.hint.endswith("10.1.0.11, shop.test")
    assert network.requests == []


def test_the_names_in_a_certificate_of_another_ca_are_not_recommended(network):
    network.add("serves")
    with pytest.raises(errors.IdentityError) as failure:
        https.find_verified_server(["https://localhost:1"], authority.create_authority("x", WALL).ca_pem.decode())
    assert "shop.test" not in failure.value.hint


@pytest.mark.parametrize("kind", ["refuses", "drops"])
def test_the_error_for_an_address_without_a_port_suggests_port_443(network, call, kind):
    network.add(kind)
    with pytest.raises(errors.UnreachableError, match=rf"port {limits.PORT_WS}.* https://shop\.test:443 "):
        call("https://shop.test/", api_client.Ask(path="/livez", patient=False, limit_s=0.1))


@pytest.mark.parametrize(
    ("url", "is_suggested"),
    [("a.test", True), ("https://[fd00::8443]", True), ("https://a.test:8443/", False), ("https://a.test:443", False)],
)
def test_port_443_is_suggested_only_if_the_user_gave_no_port(url, is_suggested):
    assert bool(known_addresses.explain_port([url])) == is_suggested
