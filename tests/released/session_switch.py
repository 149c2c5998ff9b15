"""Continues the session of 0.1.0: the administrator turns the compatibility mode off, then removes one of two
neighbours.
"""

import json
from typing import Any

from tests.released import releases, session_player


def _apply(player: session_player.Player, *roles: str) -> None:
    """Apply the last document of the session with these programs."""
    document, programs = (
        json.loads((player.system.root / f"{name}.json").read_bytes()) for name in ("one-site", "programs")
    )
    document["roles"] |= {role: programs["roles"][role] for role in roles}
    document["structure"]["central"]["c1"] += roles
    player.write("next.json", document)
    player.system.do("apply", "next.json", "-y")


def play(player: session_player.Player) -> None:
    running = player.system
    _apply(player, "api", "db", "solo")
    for role in ("api", "db", "solo"):
        player.report(role, f"{role} before the switch")
    player.record("mode before", {"value": running.ask("status")["compatibility"]})
    player.record("dry run", running.ask("compat", "off", "--dry-run"))
    running.do("freeze", "--until", "1h", "-m", "stocktaking")
    player.command("compat off -y", name="switch during a freeze")
    running.do("thaw")
    player.record("switch", running.ask("compat", "off", "-y"))
    for role in ("api", "db", "solo"):
        player.report(role, f"{role} after the switch")
    player.record("mode after", {"value": running.converged()["compatibility"]})
    running.do("kv", "put", "leader", "n1")
    player.command("kv get leader -o value", name="value after the switch")
    player.command("kv get leader -o value", name="value on request", environment={"TIERCAST_COMPAT": "0.1"})

    _apply(player, "db")
    player.report("db", "db without its neighbour")
    player.command("server clean api --yes --dir c1", name="clean")
    player.record("data of db", {"runs": (running.root / "c1/state/db/data-of-db").read_text().count("run")})


def expected() -> dict[str, Any]:
    """After the switch, programs find what they find under 0.2.0, and they keep all their data."""
    before, after = (release.read("session")["program db"] for release in (releases.V0_1, releases.V0_2))
    return {
        "db before the switch": {**before, "runs": "2"},
        "mode before": {"value": "0.1"},
        "dry run": {"changed": True, "roles": ["api", "db", "solo"]},
        "switch during a freeze": {"exit": 4},
        "switch": {"changed": True, "enabled": False},
        "db after the switch": {**after, "runs": "3", "sees the data of api": "yes"},
        "mode after": {"value": ""},
        "value after the switch": {"stdout": "n1"},
        "value on request": {"stdout": "n1\n"},
        "db without its neighbour": {"runs": "4"},
        "clean": {"exit": 0},
        "data of db": {"runs": 4},
    }
