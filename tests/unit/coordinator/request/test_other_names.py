"""What is copied out of tables and logs, where the name of a server or a role is expected."""

import pytest

from coordinator.request import other_names
from tests.support import builders
from tiercast_core import names
from tiercast_core.document import expansion, topology

DOCUMENT = builders.document()
ADDRESS = expansion.control_address(DOCUMENT.servers[names.ServerName("n1")])


@pytest.mark.parametrize(
    ("word", "hint"),
    [
        ("north", "north is a site; run `tiercast status --site north`"),
        ("NORTH", "north is a site; run `tiercast status --site north`"),
        ("n1", "n1 is a server; run `tiercast roles --on n1`"),
        ("web1", "web1 is a role on n1; run `tiercast describe n1`"),
        (ADDRESS, "the address belongs to the server n1; run `tiercast describe n1`"),
        (f"web1@{ADDRESS}", f"web1@{ADDRESS} is a worker process on n1; run `tiercast describe web1`"),
        (f"n1@{ADDRESS}", "the address belongs to the server n1; run `tiercast describe n1`"),
        ("n1.branch.acme.example", "did you mean 'n1'?"),
        ("web1.n1", "did you mean 'web1'?"),
        ("nothing", ""),
        ("", ""),
        ("@", ""),
        (".", ""),
    ],
)
def test_a_name_of_another_kind_of_object_gets_a_hint_with_its_command(word: str, hint: str) -> None:
    assert other_names.lookup_command_hint(DOCUMENT, word, None) == hint


def test_people_of_other_domains_hear_of_their_sites_alone() -> None:
    central = {names.SiteName("central")}
    every = [
        *topology.site_by_server(DOCUMENT),
        *DOCUMENT.sites,
        "NORTH",
        *DOCUMENT.roles,
        ADDRESS,
        f"web1@{ADDRESS}",
    ]
    reported = {word for word in every if other_names.lookup_command_hint(DOCUMENT, word, central)}
    assert reported
    assert not reported & {"n1", "north", "NORTH", "web1", ADDRESS, f"web1@{ADDRESS}"}
