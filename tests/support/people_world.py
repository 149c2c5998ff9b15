"""Accounts of two domains at a MIC with the memory store, created by its own verbs."""

import datetime as dt
from typing import Any

from coordinator.auth import accounts
from coordinator.mic import service
from tests.support import builders, mic_world
from tiercast.api import base
from tiercast.api import people as api_people
from tiercast_core.document import model

Verb = base.Verb
WORDS = "correct horse battery"
OTHER_WORDS = "staple apple orchard"
MASTER, BRANCH = "acme", "branch"


class World(mic_world.World):
    """A world whose active document has two domains."""

    async def begun(self) -> tuple[service.Mic, mic_world.Tree]:
        served, tree = await self.open()
        code, answer = await self.apply(served, builders.document())
        assert code == "", answer
        return served, tree

    async def add(self, served: service.Mic, name: str, role: str = "viewer", **more: Any) -> None:
        """An account with the password `WORDS`."""
        how = {key: more.pop(key) for key in ("token",) if key in more}
        request = api_people.AddPerson(name=name, role=role, **{"password": WORDS, **more})
        code, answer = await self.ask(served, Verb.PERSON_ADD, request, **how)
        assert code == "", answer

    async def new_token(self, served: service.Mic, name: str, domain: str = "", **more: Any) -> str:
        """An API token of the account, created by the first administrator."""
        request = api_people.CreateToken(name=name, domain=domain, **more)
        code, answer = await self.ask(served, Verb.TOKEN_CREATE, request)
        assert code == "", answer
        return str(answer["token"])

    async def login(self, served: service.Mic, name: str, domain: str = "", **more: Any) -> Any:
        """(code, answer) of a login without a token."""
        source = {key: more.pop(key) for key in ("source",) if key in more}
        request = api_people.Login(name=name, domain=domain, **{"password": WORDS, **more})
        return await self.ask(served, Verb.LOGIN, request, token="", **source)

    async def who(self, served: service.Mic, token: str) -> Any:
        code, answer = await self.ask(served, Verb.WHOAMI, token=token)
        return code or answer

    async def entered(self, served: service.Mic, name: str, domain: str, rank: accounts.Rank) -> str:
        """A new account of that rank, with a token."""
        await self.add(served, name, rank.label, domain=domain)
        return await self.new_token(served, name, domain)


def without_branch() -> model.Document:
    def bend(plain: Any) -> None:
        del plain["domains"][BRANCH]
        for site in plain["sites"].values():
            site["domains"] = [one for one in site.get("domains", []) if one != BRANCH] or [MASTER]
        plain["domains"]["far"] = {"fqdn": "far.example"}
        plain["sites"]["north"]["domains"] = ["far"]

    return builders.modify(bend)


def moved(role: str, site: str, server: str) -> model.Document:
    """The document with one role on another server."""

    def bend(plain: Any) -> None:
        for servers in plain["structure"].values():
            for placed in servers.values():
                if role in placed:
                    placed.remove(role)
        plain["structure"][site][server].append(role)

    return builders.modify(bend)


def override() -> model.Override:
    """An override of any rule, for a few days of the test's clock."""
    return model.Override("a test", "admin", dt.date(2023, 11, 20))
