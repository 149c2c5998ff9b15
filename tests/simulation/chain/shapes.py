"""The shape of a generated chain. The default of each field is its simplest value, towards which a failure shrinks."""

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


def draw_chain(rng):
    window = rng.choice(("", "", "", "22:00-05:00"))
    secrets, artifacts, share = rng.randrange(2), rng.randrange(2), rng.random()
    is_public = 0.2 < share < 0.5
    coordinators = 3 if share < 0.02 or share > 0.96 else 1  # their store makes a run five times as costly
    stages = "1,rest" if 0.65 < share < 0.8 else ""
    return Chain(secrets, artifacts, int(share < 0.3), window, int(is_public), coordinators, stages)


def draw_branches(rng):
    """Most chains are small, because the cost of a run grows with its servers and most faults need few of them."""
    branches = []
    for number in range(1, rng.choices((1, 2, 3), (10, 9, 1))[0] + 1):
        servers = rng.choices((1, 2, 3, 4, 5), (3, 12, 5, 1, 1) if number == 1 else (10, 8, 1, 0, 0))[0]
        branches.append(
            Branch(
                f"b{number}",
                servers,
                private=rng.randrange(2),
                relays=min(servers, rng.choice((1, 1, 2))),
                zone=rng.choice(ZONES),
                shops=min(servers, rng.choice((1, 2, 2, 2, 3))),
                databases=min(servers, rng.choice((0, 0, 0, 1, 2, 2, 3) if number == 1 else (0, 0, 0, 1))),
                jobs=int(rng.random() < 0.25),
            )
        )
    return tuple(branches)
