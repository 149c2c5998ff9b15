"""The operator tries changes as dry runs, and repeats each with every option that the response offers.

Invariant: a change is not rejected with an option that was offered for it.
"""

import re
import shlex

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import migrations
from tests.simulation.chain.records import BrokenPromiseError

IN_HINT = re.compile(r"(?:add|override it with|pass) `?(--(?:urgent|replace|now)\b|--window '[^']+')")
IN_FORECAST = re.compile(r"; (--[^;]+) would leave them waiting")


def _add_coordinators(_world, wanted, _server):
    count = sum(role.get("type") == "mic" for role in wanted["roles"].values())
    for order in (count + 1, count + 2):
        wanted["servers"][f"hq{order}"] = {"interfaces": {"lan": f"10.0.0.1{order}"}}
        wanted["structure"]["hq"][f"hq{order}"] = []
        document.place(wanted, f"mic{order}", f"hq{order}", {"type": "mic", "order": order})


def _change_head_address(world, wanted, _server):
    migrations.CHANGES["address"](world, wanted, "hq1")


EDITS = {
    **{name: migrations.CHANGES[name] for name in ("address", "relay", "mic")},
    "coordinators": _add_coordinators,
    "head_address": _change_head_address,
}


@registry.action(weight=0, server=registry.server)
def try_offered_options(world, server):
    def dry_run(*options):
        result = world.tiercast("apply", "tried.json", "--dry-run", "--step", "9", *options)
        return result.status, result.errors + result.output

    rejected, count, world.checks_hints = [], 0, True
    for name, edit in EDITS.items():
        world.write(
            document.edited(world.document, lambda wanted, edit=edit: edit(world, wanted, server)), "tried.json"
        )
        shown = dry_run()[1] + dry_run("--now")[1]
        for offer in sorted({*IN_HINT.findall(shown), *IN_FORECAST.findall(shown)}):
            count += 1
            status, output = dry_run(*shlex.split(offer))
            if status and not ("--replace" in offer and "--now" in output and not dry_run(offer, "--now")[0]):
                rejected.append(f"{name} with {offer}: {output[output.find('error: ') :]}")
    if rejected or not count:
        raise BrokenPromiseError("P7", f"{count} options were offered, and these are rejected: {''.join(rejected)}")
