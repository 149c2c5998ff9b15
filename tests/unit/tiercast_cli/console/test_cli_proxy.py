"""The command line chooses a proxy as curl does, and reports the proxy when a connection fails."""

import socket
import ssl
import threading

import pytest

from tiercast.connection import connections, proxy
from tiercast.connection.portable import runtimes


@pytest.mark.parametrize(
    ("no_proxy", "host", "proxied"),
    [
        ("", "hq.example", True),
        ("*", "hq.example", False),
        ("other, .Example", "hq.example", False),
        ("example", "hq.example.", False),
        ("q.example", "hq.example", True),
        ("10.1.0.0/16", "10.1.0.11", False),
        ("0.11,10.2.0.0/16", "10.1.0.11", True),
        ("[fd00::11]", "fd00::11", False),
        ("", "127.3.0.1", False),
        ("", "localhost", False),
    ],
)
def test_no_proxy_lists_domains_addresses_and_networks(no_proxy, host, proxied):
    assert (proxy.choose({"HTTPS_PROXY": "p:3128", "NO_PROXY": no_proxy}, host) is not None) == proxied


def test_the_lower_case_variable_wins_and_an_empty_one_is_ignored():
    assert proxy.choose({"https_proxy": "a", "HTTPS_PROXY": "b"}, "hq").url == "a"
    assert proxy.choose({"https_proxy": "", "ALL_PROXY": "c"}, "hq").url == "c"
    assert proxy.choose({"http_proxy": "a"}, "hq") is None


@pytest.mark.parametrize(
    "url", ["socks5://u:secret@p:1", "http://u:secret@p:x", "http://u:1/secret@p", "http://[secret"]
)
def test_an_unusable_proxy_is_reported_without_its_password(url):
    setting = proxy.Proxy("HTTPS_PROXY", url)
    with pytest.raises(proxy.ProxyError) as caught:
        setting.open_tunnel("hq:8443", 1.0)
    assert "secret" not in f"{caught.value} {setting.label}"


def test_a_proxy_that_denies_the_tunnel_is_named_and_a_direct_connection_is_tried():
    requests = []
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))

        def deny():
            with listener.accept()[0] as client:
                requests.append(client.recv(4096))
                client.sendall(b"HTTP/1.1 407 No\r\n\r\n")

        thread = threading.Thread(target=deny, daemon=True)
        thread.start()
        connection = connections.Connection(closed.getsockname(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), {})
        connection.proxy = proxy.Proxy("HTTPS_PROXY", f"ann:p%40ss@127.0.0.1:{listener.getsockname()[1]}")
        with pytest.raises(ConnectionRefusedError) as caught:
            runtimes.run(connection.open(runtimes.BLOCKING, 10.0))
        thread.join()
    assert requests[0].startswith(f"CONNECT 127.0.0.1:{connection.server[1]} HTTP/1.1\r\n".encode())
    assert b"Proxy-Authorization: Basic YW5uOnBAc3M=\r\n" in requests[0]
    explanation = connection.explain(caught.value)
    assert all(part in explanation for part in ("HTTPS_PROXY", "407", "connection refused"))
    assert "ann" not in explanation
