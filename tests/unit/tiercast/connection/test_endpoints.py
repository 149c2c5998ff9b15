"""What people type as an address is read or refused by its name, the same on every Python."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordinator.store.backends.etcd import access
from nodeagent.main import join_client
from tiercast import errors
from tiercast.common import endpoints
from tiercast.connection import https

GOOD = {
    "10.1.0.11:7401": ("10.1.0.11", 7401),
    "[fd00::11]:7401": ("fd00::11", 7401),
    "[::ffff:10.1.0.11]:1": ("::ffff:10.1.0.11", 1),
    "[fe80::1%eth0]:7401": ("fe80::1%eth0", 7401),
    "c1:65535": ("c1", 65535),
    "c1.central_2.acme.example.:7401": ("c1.central_2.acme.example.", 7401),
    "müller.example:7401": ("müller.example", 7401),
}
NO_HOST = (
    "",
    "[",
    "]",
    "[]",
    "[::1",
    "::1]",
    "[::1]x",
    "[c1]",
    "[10.1.0.11]",
    "[fd00::zz]",
    "[fd00::1]]",
    "a[b",
    "a..b",
    "-a",
    "a b",
    "a/b",
    "a@b",
    "a#b",
    "10.1.0.999",
    "010.1.0.1",
    "x" * 64,
    "a." * 130,
    "a\n",
    "*",
    "%",
    "\ud800",
)
NO_PORT = ("0", "65536", "-1", "+1", "x", "1 ", "\u0661", "1:2", "9" * 5000)
BAD = [*(f"{host}:7401" for host in NO_HOST), *(f"c1:{port}" for port in NO_PORT), "[::1]:0", "[::1]:x"]


@pytest.mark.parametrize(("text", "read"), GOOD.items())
def test_a_host_and_its_port_are_read_and_written(text: str, read: tuple[str, int]) -> None:
    found = endpoints.parse(text)
    assert found is not None
    assert (found.host, found.port) == read
    assert str(found) == text


def test_a_port_may_be_left_out_where_one_is_usual() -> None:
    for text in ("10.1.0.11", "10.1.0.11:", "[fd00::11]", "c1"):
        assert endpoints.parse(text) is None
        found = endpoints.parse(text, 8443)
        assert found is not None
        assert found.port == 8443


@pytest.mark.parametrize("text", BAD, ids=ascii)
def test_what_is_no_address_is_wrong_usage_wherever_it_is_typed(text: str) -> None:
    assert endpoints.parse(text) is None
    if text.strip() != text:
        return
    for read, typed in (
        (https.parse_address, f"https://{text}"),
        (https.parse_address, text),
        (access.parse_address, f"etcd://10.0.0.1,{text}/x"),
        (join_client.parse_address, text),
    ):
        with pytest.raises(errors.UsageError):
            read(typed)


@given(st.text(alphabet=":/[]@.%?#, ah01\u0661\u2100\uff0f", max_size=20))
def test_no_text_breaks_a_reader(text: str) -> None:
    for read, typed in (
        (https.parse_address, text),
        (https.parse_address, f"https://{text}"),
        (access.parse_address, f"etcd://{text}"),
        (join_client.parse_address, text),
    ):
        try:
            read(typed)
        except errors.UsageError:
            continue


def test_the_address_of_a_system_is_an_address_of_https() -> None:
    assert https.parse_address("HTTPS://C1.example:8443/") == ("c1.example", 8443)
    assert https.parse_address("c1") == ("c1", 8443)
    assert https.parse_address("https://[fd00::11]") == ("fd00::11", 8443)
    for wrong in ("http://c1", "https://c1/path", "https://u:p@c1", "https://c1?x", "https://", "ftp://c1"):
        with pytest.raises(errors.UsageError):
            https.parse_address(wrong)


@pytest.mark.parametrize("read", [https.parse_address, access.parse_address])
def test_a_password_in_a_url_is_refused_and_not_shown(read: Callable[[str], object]) -> None:
    for scheme in ("https", "etcd", "http"):
        for secret in ("s3cret", "s3/cret", "s3@cret"):
            with pytest.raises(errors.UsageError) as refused:
                read(f"{scheme}://mic:{secret}@10.0.0.1/x")
            assert "s3" not in f"{refused.value.message} {refused.value.hint}"


def test_an_address_of_ipv6_alone_may_go_without_brackets_to_join_at() -> None:
    assert join_client.parse_address("fd00::11") == join_client.ServerAddress("fd00::11", 7401)
    assert str(join_client.parse_address("[fd00::11]:1")) == "[fd00::11]:1"
