"""Invariants of user accounts, for any requests to the coordinator, in any order and from any caller."""

from typing import Any

import anyio
from hypothesis import given, settings
from hypothesis import strategies as st

from coordinator.auth import accounts
from coordinator.mic import service
from tests.support import people_world
from tiercast.api import base
from tiercast.api import people as api_people

Verb = base.Verb
WORDS, OTHER, MASTER, BRANCH = (
    people_world.WORDS, people_world.OTHER_WORDS, people_world.MASTER, people_world.BRANCH,
)  # fmt: skip
NAMES = st.sampled_from(["admin", "bob"])
DOMAINS = st.sampled_from([MASTER, BRANCH])
ROLES = st.sampled_from([one.label for one in accounts.Rank])
WORDING = st.sampled_from([WORDS, OTHER])
REQUESTS: st.SearchStrategy[tuple[Verb, Any]] = st.one_of(
    st.builds(
        lambda name, domain, role, password: (
            Verb.PERSON_ADD,
            api_people.AddPerson(name=name, domain=domain, role=role, password=password),
        ),
        NAMES, DOMAINS, ROLES, st.sampled_from(["", WORDS]),
    ),
    st.builds(lambda name, domain: (Verb.PERSON_REMOVE, api_people.RemovePerson(name, domain)), NAMES, DOMAINS),
    st.builds(
        lambda name, domain, role: (Verb.PERSON_ROLE, api_people.SetRole(name=name, domain=domain, role=role)),
        NAMES, DOMAINS, ROLES,
    ),
    st.builds(
        lambda name, domain, new: (
            Verb.PERSON_PASSWORD,
            api_people.SetPassword(name=name, domain=domain, password=new, present=WORDS),
        ),
        NAMES, DOMAINS, WORDING,
    ),
    st.builds(
        lambda name, domain, role: (
            Verb.TOKEN_CREATE, api_people.CreateToken(name=name, domain=domain, role=role)
        ),
        NAMES, DOMAINS, st.sampled_from(["", "viewer", "administrator"]),
    ),
    st.builds(
        lambda name, domain, password: (
            Verb.LOGIN, api_people.Login(name=name, domain=domain, password=password)
        ),
        NAMES, DOMAINS, WORDING,
    ),
    st.builds(lambda name: (Verb.CLAIM, api_people.Claim(name=name, password=WORDS)), NAMES),
    st.just((Verb.LOGOUT, api_people.Logout())),
    st.just((Verb.TOKEN_REVOKE, None)),
)  # fmt: skip
STEPS = st.lists(st.tuples(REQUESTS, st.integers(0, 7)), min_size=5, max_size=30)


class TokenHistory:
    """A world, the tokens that were handed out in it, and what must hold after every step."""

    def __init__(self, world: people_world.World, served: service.Mic) -> None:
        self.world = world
        self.served = served
        self.tokens = [world.token.text]

    async def held(self) -> dict[bytes, bytes]:
        found = await self.world.store.scan(b"/domains/")
        return {item.key: item.value for item in found.items}

    async def step(self, verb: Verb, request: Any, which: int) -> None:
        """The caller holds one of the eight newest tokens."""
        token = self.tokens[-8:][which % len(self.tokens[-8:])]
        if verb is Verb.TOKEN_REVOKE:
            request = api_people.RevokeToken(self.tokens[which % len(self.tokens)].split("_")[1])
        before, numbered = await self.held(), self.served.ctx.state.audit_next
        self.world.clock.now += 40.0  # nobody is slowed down here
        code, answer = await self.world.ask(self.served, verb, request, token=token)
        after = await self.held()
        if code:
            assert after == before, "what was refused has changed nothing"
        if isinstance(answer, dict) and "token" in answer:
            self.tokens.append(answer["token"])
        assert self.served.ctx.state.audit_next - numbered in ({1} if code or after != before else {0, 1})
        await self.somebody_enters(after)
        await self.tokens_follow_their_people(after)

    async def somebody_enters(self, held: dict[bytes, bytes]) -> None:
        persons = [accounts.PERSON.decode(value) for key, value in held.items() if key.startswith(accounts.PEOPLE)]
        firsts = [key for key, value in held.items() if key.startswith(accounts.TOKENS)
                  and accounts.TOKEN.decode(value).kind is accounts.Kind.FIRST]  # fmt: skip
        enters = [one for one in persons if one.rank is accounts.Rank.ADMINISTRATOR and one.password]
        assert firsts or any(one.domain == MASTER for one in enters)

    async def tokens_follow_their_people(self, held: dict[bytes, bytes]) -> None:
        for text in self.tokens:
            value = held.get(accounts.token_key(text.split("_")[1]))
            who = await self.world.who(self.served, text)
            if value is None:
                assert who == "unauthenticated"
                continue
            record = accounts.TOKEN.decode(value)
            if record.kind is accounts.Kind.FIRST:
                continue
            owner = accounts.PERSON.decode(held[accounts.person_key(record.domain, record.name)])
            assert who["role"] == min(record.cap, owner.rank).label
            assert (who["name"], who["domain"]) == (owner.name, owner.domain)


@settings(max_examples=40, deadline=None)
@given(STEPS)
def test_somebody_can_always_enter_and_nobody_is_more_than_they_are(steps: list[Any]) -> None:
    async def main() -> None:
        world = people_world.World()
        served, _ = await world.begun()
        history = TokenHistory(world, served)
        for (verb, request), which in steps:
            await history.step(verb, request, which)

    anyio.run(main)
