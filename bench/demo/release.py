"""The step of the demo that ships two releases of an application to the site north."""

import json

from bench.artifacts import releases, shop
from bench.demo import addresses, documents, observe, story
from tiercast.common import units

DATA_BYTES = 2_000_000
SERVERS = ("n2", "n3")
_TEMPLATE = """\
templates:
  shop:
    type: process
    params:
      artifacts: {app: shop/1}
      command: [python3, "{artifact:app}/shop.py", "{address}"]
      ready: {tcp: 8090}
"""
_EDITS = {
    "1": (
        documents.Edit("\ntemplates:\n", f"\n{_TEMPLATE}"),
        documents.Edit(
            "  webn1: {like: web}\n", "  webn1: {like: web}\n  shopn2: {like: shop}\n  shopn3: {like: shop}\n"
        ),
        *(documents.Edit(f"greet{name}]", f"greet{name}, shop{name}]") for name in SERVERS),
    ),
    "2": (documents.Edit("{app: shop/1}", "{app: shop/2}"),),
}


def ship(position: story.Story, first_revision: int) -> None:
    """Upload and apply two releases of the sample application, and check that both servers run each release. Raises
    `UnseenError` if a check fails.
    """
    with position.show.step("ship an application to north, and then an update: `artifact put`, `apply`"):
        for revision, (version, edits) in enumerate(_EDITS.items(), first_revision):
            folder = releases.build(position.world.root / "build", version, DATA_BYTES)
            position.show.detail(position.run("artifact", "put", str(folder), "--name", f"shop/{version}").last)
            edition = documents.Edition(revision, edits, {})
            position.edit(edition)
            story.converged(position.world.run(*position.apply_argv(edition, "all")))
            answers = {observe.line(addresses.PLACES[name].address, shop.PORT) for name in SERVERS}
            if answers != {version}:
                raise observe.UnseenError(
                    f"the sample application should run version {version} on both servers, but reported {answers}"
                )
            received = units.format_size(_received_by_relay(position, f"shop/{version}"))
            position.show.seen(
                f"{' and '.join(SERVERS)} run shop/{version}; their site relay fetched it once: {received}"
            )


def _received_by_relay(position: story.Story, name: str) -> int:
    logs = (position.world.directory("n1") / "logs").glob("icn1@*.log")
    lines = (line for log in logs for line in log.read_text(encoding="utf-8").splitlines() if "received_bytes" in line)
    sizes = [int(entry["received_bytes"]) for entry in map(json.loads, lines) if entry["artifact"] == name]
    if len(sizes) != 1:
        raise observe.UnseenError(f"the site relay should have fetched {name} once, but did so {len(sizes)} times")
    return sizes[0]
