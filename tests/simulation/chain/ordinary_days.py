"""Writes stories of everyday work: two teams, a pilot branch, nightly windows, fixes, pins, rotations and outages.

The search tries a few unusual steps, whereas a real chain takes many ordinary ones. No step here is a rare ingredient
in the sense of docs/design/testing.md, so every failure of these stories needs a fix.
"""

import json
import random

from tests.simulation.chain import scenario, teams

SITES = ("b1", "b2", "b3")
"""The first site is the pilot, which stays online."""
FEATURES = "secrets=1 artifacts=1 clients=1 applications=2 grants=1 calls=1"
WINDOW = "22:00-05:00"
ROLLOUT = {"stages": "label:ring=pilot,rest", "by": "site", "replace": True, "auto_revert": True, "window": WINDOW}
WORK = {
    "release": 5,
    "release_signs file=section": 5,
    "release_broken noticed=1": 1,
    "hotfix site={site}": 2,
    "change_banner site={site} file=section": 2,
    "rotate site={site} program=shop": 2,
    "pin what=running site={site}": 1,
    "undo_application what=abort team={team}": 1,
    "undo_application what=rollback team={team}": 1,
    "steer_application how=pause team={team}": 1,
}
"""The steps of a day, with their weights."""
ENDINGS = {"pin": "unpin site={site}", "steer_application": "steer_application how=resume team={team}"}
"""The step that ends the effect of another one on a later morning."""
ENDING_SHARE = 0.6
OUTAGE_SHARE = 0.4
LONG_NIGHT_SHARE = 0.2
LONG_NIGHT_S = 900
"""A move of the calendar advances no monotonic timer. This wait does, for longer than `deferral.GRACE_S`."""


def story(seed, days):
    """Return the text of a scenario. A longer story of the same seed begins with the shorter one."""
    rng, endings = random.Random(seed), []
    lines = [
        f"chain seed={seed * scenario.SEEDS_PER_CHAIN} {FEATURES} window={WINDOW}",
        "branch name=b1 servers=2 shops=2 databases=1 signs=1",
        "branch name=b2 servers=2 shops=2 databases=1 signs=1",
        "branch name=b3 databases=1 signs=1",
        f"set_rollout settings='{json.dumps(ROLLOUT)}'; settle",
    ]
    for _ in range(days):
        lines += _day(rng, endings)
        if rng.random() < LONG_NIGHT_SHARE:
            lines.append(f"wait seconds={LONG_NIGHT_S}")
        lines.append("wait_until site=b1 hour=23 seconds=30; settle; wait_until site=b1 hour=9 seconds=1")
    return "\n".join(lines)


def _day(rng, endings):
    """Yield the steps of one day. `endings` holds the steps that earlier days have left for a later morning."""
    was_offline = any(one.startswith("repair_line") for one in endings)
    for ending in [one for one in endings if rng.random() < ENDING_SHARE]:
        endings.remove(ending)
        yield f"{ending}; settle least=8"
    if not was_offline and rng.random() < OUTAGE_SHARE:
        site = rng.choice(SITES[1:])
        endings.append(f"repair_line site={site}")
        yield f"cut_line site={site} seconds=100000; wait seconds=6"
    for step in rng.choices(list(WORK), list(WORK.values()), k=rng.choice((1, 2, 2, 3))):
        names = {"site": rng.choice(SITES), "team": rng.choice((teams.SHOP, teams.SIGNS))}
        if ending := ENDINGS.get(step.split()[0]):
            endings.append(ending.format(**names))
        yield f"{step.format(**names)}; settle"
