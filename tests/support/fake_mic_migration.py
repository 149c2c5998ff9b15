"""Answers about migrations for `fake_mic`."""

from typing import Any

import msgspec

from tiercast.api import base, migration, steps
from tiercast_core import names

BASE, VERSION = names.Version(1, 59), names.Version(1, 61)
AWAY = tuple(base.Blocking(name, "west", "pending", "no link", 200_000.0) for name in ("w1", "w2"))
WAITING = migration.MigrationView(
    id="m59-1a2b3c",
    state="running",
    author="ada",
    message="new network plan",
    begun=1_700_000_000.0,
    base=BASE,
    version=VERSION,
    rollout="ro-7",
    done=2,
    total=5,
    back=False,
    waits=("every server has taken the step before",),
    waits_for=AWAY,
    index=9,
)
DONE = msgspec.structs.replace(WAITING, state="done", done=5, waits=(), waits_for=(), index=10)
STEPS = (
    steps.Step("n1 answers at 10.2.0.99 (lan), and still at 10.2.0.11", msgspec.Raw(b"{}")),
    steps.Step("n1 leaves 10.2.0.11", msgspec.Raw(b"{}"), waits=("every server has taken the step before",)),
)
GOOD: dict[str, Any] = {base.Verb.MIGRATION: WAITING, base.Verb.MIGRATE: WAITING}
