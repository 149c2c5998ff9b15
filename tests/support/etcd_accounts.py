"""Adds users and programs to the coordinator of `etcd_shop`."""

import pathlib

import msgspec

from coordinator.auth import accounts, scopes
from coordinator.store import commands
from tests.support import etcd_shop
from tiercast.api import base
from tiercast.api import people as api_people
from tiercast_core.trust import certificates, tokens

Verb = base.Verb


def known(shop: etcd_shop.Shop, name: str, rank: accounts.Rank, *narrowed: str) -> tuple[str, accounts.TokenRecord]:
    """`name:token` of somebody new."""
    made = tokens.new_token(shop.world.random)
    record = accounts.TokenRecord(
        made.id, tokens.digest(made.text), name, rank, 0.0, "acme", scopes=tuple(map(scopes.parse, narrowed))
    )
    write_to_store(shop, commands.put(record.key, msgspec.msgpack.encode(record)))
    return f"{name}:{made.text}", record


def write_to_store(shop: etcd_shop.Shop, operation: commands.Operation) -> None:
    shop.world.store._apply(commands.Txn(success=(operation,)))


async def as_program(shop: etcd_shop.Shop, directory: pathlib.Path, *scopes: str) -> api_people.Issued:
    """From here on the shop's etcdctl shows the certificate of a new program."""
    key = certificates.new_key()
    request = certificates.signing_request(key, "program").decode()
    await shop.world.ask(shop.mic, Verb.PERSON_ADD, api_people.AddPerson(name="app", role="operator"))
    query = api_people.CreateToken(name="app", scopes=scopes, request_pem=request)
    code, answer = await shop.world.ask(shop.mic, Verb.TOKEN_CREATE, query)
    assert code == "", answer
    directory.mkdir()  # noqa: ASYNC240 a temporary directory
    (directory / "key.pem").write_bytes(key)
    (directory / "cert.pem").write_text(answer["certificate_pem"])
    (directory / "ca.pem").write_text(answer["ca_pem"])
    shop.directory, shop.user = directory, ""
    return api_people.Issued(**{**answer, "scopes": tuple(answer["scopes"])})
