"""The shape of a generated chain. The default of each field is its simplest value, towards which a failure shrinks."""

import random

import msgspec

ZONES = ("UTC", "Europe/Berlin", "Asia/Tokyo", "America/New_York")
LETTERS = "abcde"
HEAD_OFFICE = "hq"


class Branch(msgspec.Struct, frozen=True):
    name: str
    servers: int = 1
    private: int = 0
    relays: int = 1
    zone: str = "UTC"
    shops: int = 1
    """The replicas of the shop, on the first servers."""
    databases: int = 0
    """The instances of the database, on the last servers. Two or more form a standby group."""
    jobs: int = 0
    printers: int = 0
    """The printers, on the first servers. No other program depends on them."""
    signs: int = 0
    """The digital signs, on the first servers. Another team releases them."""

    @property
    def server_names(self):
        return [self.name + letter for letter in LETTERS[: self.servers]]


class Chain(msgspec.Struct, frozen=True):
    secrets: int = 0
    artifacts: int = 0
    keys: int = 0
    window: str = ""
    """The document's default maintenance window."""
    public: int = 0
    """Whether the head office is behind NAT and has a public name."""
    coordinators: int = 1
    stages: str = ""
    """The document's default stages."""
    clients: int = 0
    """Whether the shops use their site's database. They get its address, and with `secrets` its password."""
    directory: int = 0
    """Whether the databases keep their data on a separate disk instead of in `{state}`."""
    example: int = 0
    """Whether the document is written with the site templates of examples/chain.yaml."""
    applications: int = 0
    """How many of `teams.APPLICATIONS` the first document declares."""
    calls: int = 0
    """Which shop each sign calls, at the port that the document gives it: 1 on its own server, 2 on the neighbouring
    one.
    """
    grants: int = 0
    """Whether the signs have a grant while they are declared, and their team has its own token."""
    trials: int = 0
    """Whether a release without stages gets the default ones. Otherwise, it reaches all servers together, as on a
    development server.
    """


def draw(number):
    """Return a chain and its branches. Every fourth chain has three coordinators, and every third is the example.
    About half of the chains have signs.
    """
    rng = random.Random(f"chain {number}")
    coordinators, is_example = 3 if number % 4 == 3 else 1, number % 3 == 1

    def sometimes(probability):
        return int(rng.random() < probability)

    chain = Chain(
        secrets=max(sometimes(0.4), int(is_example)),
        artifacts=sometimes(0.3),
        keys=sometimes(0.2),
        window="22:00-05:00" * sometimes(0.25),
        public=sometimes(0.2 if coordinators == 1 else 0),
        coordinators=coordinators,
        stages="1,rest" * sometimes(0.15),
        clients=int(is_example) or sometimes(0.7),
        directory=sometimes(0.3),
        example=int(is_example),
    )
    branches = [_draw_branch(rng, one) for one in range(1, rng.choices((1, 2, 3), (6, 13, 1))[0] + 1)]
    if is_example:
        servers = rng.choice((2, 2, 3))
        branches[0] = Branch("b1", servers, shops=servers, databases=2, jobs=1)
        branches = [msgspec.structs.replace(one, private=1, zone="Europe/Berlin") for one in branches]
    branches[0] = msgspec.structs.replace(branches[0], printers=branches[0].shops * sometimes(0.5))
    if sometimes(0.5):
        chain = msgspec.structs.replace(
            chain, applications=rng.choice((0, 1, 1, 1, 2, 2)), calls=sometimes(0.5), grants=sometimes(0.7)
        )
        branches = [msgspec.structs.replace(one, signs=min(one.servers, 2)) for one in branches]
    if chain.calls and branches[0].servers > 1 and sometimes(0.4):
        chain = msgspec.structs.replace(chain, calls=2)
    return chain, tuple(branches)


def _draw_branch(rng, number):
    """Most branches are small, because the cost of a run grows with its servers and most faults need few of them."""
    servers = rng.choices((1, 2, 3, 4, 5), (1, 16, 10, 1, 1) if number == 1 else (12, 6, 1, 0, 0))[0]
    return Branch(
        f"b{number}",
        servers,
        private=rng.randrange(2),
        relays=min(servers, rng.choice((1, 1, 2))),
        zone=rng.choice(ZONES),
        shops=min(servers, rng.choice((1, 2, 2, 3, 3))),
        databases=min(servers, rng.choice((0, 0, 1, 1, 1, 2, 2, 3) if number == 1 else (0, 0, 0, 1))),
        jobs=int(rng.random() < 0.25),
    )
