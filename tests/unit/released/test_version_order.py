"""Version 0.10.0 comes after 0.9.0."""

import msgspec

from tests.released import releases
from tests.support import fake_mic, terminal
from tiercast.api import base
from tiercast_cli.status import status
from tiercast_core import features, program


def test_the_releases_sort_in_the_order_of_their_protocols():
    versions = [*(one.version for one in releases.ALL), program.VERSION]
    assert versions[-2:] == list(features.RELEASES.values())
    versions = ["", *versions, f"{program.VERSION}+2", f"{program.VERSION}+10", "1.0.0"]
    as_text = sorted(versions)
    assert sorted(as_text, key=program.sort_key) == versions


def test_the_status_lists_versions_from_the_oldest(tmp_path):
    cli, view = terminal.Terminal(tmp_path), fake_mic.GOOD[base.Verb.STATUS]
    cli.system.answers[base.Verb.STATUS] = msgspec.structs.replace(view, programs={"0.10.0": 1, "0.9.0": 2})
    assert "0.9.0 on 2 servers, 0.10.0 on 1 server" in cli.run("status").out
    server = fake_mic.GOOD[base.Verb.SERVERS].servers[0]
    server = msgspec.structs.replace(server, program="0.11.0", old_workers={"a": "0.10.0", "b": "0.9.0"})
    assert status.versions(server) == "0.11.0 (workers 0.9.0, 0.10.0)"
