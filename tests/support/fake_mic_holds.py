"""Answers about maintenance, freezes and stages for `fake_mic`."""

from typing import Any

import msgspec

from tiercast.api import applications, base, holds, stages
from tiercast_core import names

N7 = holds.Hold("maintenance", "n7", "", 1_700_007_200.0, 1_700_000_000.0, "ann", "new disk")
NORTH = holds.Hold("freeze", "", "north", 1_700_010_800.0, 1_700_000_000.0, "ann", "stocktaking")
HELD = holds.Holds((N7, NORTH))
STAGED = stages.StagesView(
    version=names.Version(1, 43),
    digest="e" * 64,
    base=names.Version(1, 42),
    state="running",
    stage=2,
    stages=(
        stages.Stage("1", "done", 1, 1, 1, 0, ("n1",)),
        stages.Stage("50%", "running", 2, 2, 1, 0, ("n2", "n3")),
        stages.Stage("rest", "waiting", 4, 0, 0, 1, ("n4", "n5", "n6")),
    ),
    reason="waits for n3 (north): applying",
    author="ann",
    message="why",
    started=1_700_000_000.0,
    stage_s=30.0,
    keep=1,
    index=9,
)
STOPPED = msgspec.structs.replace(STAGED, state="stopped", reason="n3 (north): failed, web3 exited with 1")
DONE = msgspec.structs.replace(STAGED, state="done", stage=3, reason="", rollout="ro-7")
UNCONFIRMED = stages.Trial(names.Version(1, 43), names.Version(1, 42), 1_700_000_300.0, "ann", "waiting")
SIGNS = applications.Application(
    name="signs",
    revision=42,
    versions=(
        applications.Version(revision=42, author="ann", message="new banner"),
        applications.Version(revision=40, author="bob", artifacts=("signs/4",)),
    ),
    releases=(),
    sites=(
        applications.Site(site="central", state="current", revisions=(42,), online=True),
        applications.Site(
            site="north",
            state="waiting",
            revisions=(40,),
            online=False,
            waits_for="window",
            until=1_700_010_800.0,
            artifacts=("signs/4",),
        ),
    ),
)

GOOD: dict[str, Any] = {
    base.Verb.APPLICATIONS: applications.ApplicationsView((SIGNS,)),
    base.Verb.STAGES: STAGED,
    base.Verb.STEER: msgspec.structs.replace(STAGED, state="paused", reason="paused by ann"),
    base.Verb.CONFIRM: msgspec.structs.replace(UNCONFIRMED, state="confirmed", by="bob"),
    base.Verb.HOLDS: HELD,
    base.Verb.MAINTAIN: HELD,
    base.Verb.END_MAINTENANCE: holds.Holds((NORTH,)),
    base.Verb.FREEZE: HELD,
    base.Verb.THAW: holds.Holds((N7,)),
}
