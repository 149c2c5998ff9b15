"""Lists the participants of a Tiercast benchmark run: one coordinator, one relay per site, and the agents.

In the benchmark, this list determines which servers must acknowledge a revision, regardless of the servers in the
document. A 1 KiB document can therefore be sent to 1,000 agents, as with the other systems. The list is written
once and read by every process of the run.
"""

import pathlib
from collections.abc import Mapping

import msgspec

from coordinator.state import bootstrap
from tiercast_core import names
from tiercast_core.document import core_params, expansion, initial_document, model, site_heartbeat
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, tokens

FILE = "roster"
LEAN, PROPAGATION, FULL = "lean", "propagation", "full"
MODES = (LEAN, PROPAGATION, FULL)
ADDRESS = "127.0.0.1"
MIC = names.ServerName("master")
MIC_ID = names.ServerId("id-master")
_CENTRE = names.SiteName("centre")
_Authority = authority.Authority  # a field hides the module of its name


class Roster(msgspec.Struct, frozen=True):
    """The participants of a benchmark run and their keys. Every process of the run reads the same roster."""

    authority: _Authority
    seed: bootstrap.Seed
    sites: int
    agents: int
    tls: bool
    heartbeats: tuple[str, ...] = ()
    """The heartbeat interval of each site, in site order. A missing or empty entry selects the default."""

    @property
    def cluster(self) -> names.ClusterId:
        return self.authority.cluster

    def site(self, number: int) -> names.SiteName:
        return names.SiteName(f"site{number % self.sites}")

    def agent(self, number: int) -> names.ServerId:
        return names.ServerId(f"id-agent{number}")

    def relay(self, number: int) -> names.ServerId:
        return names.ServerId(f"id-relay{number}")

    def admissions(self) -> tuple[objects.Admission, ...]:
        """Return an unsigned membership record for each site relay and each agent. Their serial numbers continue
        after the number of the coordinator's own record.
        """
        places = [
            *((self.relay(n), f"relay{n}", self.site(n)) for n in range(self.sites)),
            *((self.agent(n), f"agent{n}", self.site(n)) for n in range(self.agents)),
        ]
        placed = objects.AdmissionState.PLACED
        return tuple(
            objects.Admission(bootstrap.GENERATION, 2 + position, server, "", placed, names.ServerName(name), site, ())
            for position, (server, name, site) in enumerate(places)
        )

    def must_ack(self) -> Mapping[names.ServerId, convergence.TargetServer]:
        """Return the servers that must acknowledge each revision, which are all agents."""
        return {
            self.agent(n): convergence.TargetServer(names.ServerName(f"agent{n}"), self.site(n))
            for n in range(self.agents)
        }

    def expanded(self) -> expansion.Expanded:
        """Return a configuration document that contains only the site relays. The coordinator needs this document
        to authorize the relays' connections.
        """
        relays = [(self.site(n), names.ServerName(f"relay{n}"), relay_role(n)) for n in range(self.sites)]
        labels = {self.site(n): {site_heartbeat.LABEL: text} for n, text in enumerate(self.heartbeats) if text}
        return expansion.expand(
            model.Document(
                schema=model.SCHEMA,
                general=model.General(master_domain="bench"),
                sites={site: model.Site(type="communication", labels=labels.get(site, {})) for site, _, _ in relays},
                servers={server: model.Server(interfaces={"lan": ADDRESS}) for _, server, _ in relays},
                roles={role: model.Role(type=core_params.IC, order=1) for _, _, role in relays},
                structure={site: {server: (role,)} for site, server, role in relays},
            )
        )


def relay_role(number: int) -> names.RoleName:
    return names.RoleName(f"ic{number}")


def make(*, sites: int, agents: int, tls: bool, wall: float, token: tokens.Token) -> Roster:
    """Return the roster of a new cluster."""
    keys = authority.create_authority(names.ClusterId("bench"), wall)
    document = initial_document.basic_document(
        server=MIC, address=ADDRESS, site=_CENTRE, master_domain="bench", fqdn="bench.invalid"
    )
    seed = bootstrap.create_signed_seed(keys, bootstrap.FirstServer(MIC_ID, MIC), document, token, wall)
    return Roster(keys, seed, sites, agents, tls)


def save(roster: Roster, directory: pathlib.Path) -> pathlib.Path:
    """Write the roster to a file that only this user can read, because it contains the keys of this run."""
    path = directory / FILE
    path.touch(mode=0o600)
    path.write_bytes(msgspec.msgpack.encode(roster))
    return path


def load(path: pathlib.Path) -> Roster:
    return msgspec.msgpack.decode(path.read_bytes(), type=Roster)
