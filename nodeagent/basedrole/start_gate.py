"""Finds the roles whose artifacts or secrets the server agent has not yet downloaded and verified."""

import pathlib
from collections.abc import Iterable

from nodeagent.basedrole import events
from nodeagent.supervision import secret_cache
from tiercast_core import names, role
from tiercast_core.artifacts import store
from tiercast_core.document import secret_references
from tiercast_core.propagation.protocol import messages

POLL_INTERVAL_S, MAX_POLL_INTERVAL_S = 0.1, 1.0


def poll_interval_s(waited_s: float) -> float:
    """Return the time until the next check. The checks become rarer, because a download may take hours."""
    return min(MAX_POLL_INTERVAL_S, max(POLL_INTERVAL_S, waited_s / 10))


def blocked_roles(
    releases: pathlib.Path | None, secrets: secret_cache.Cache | None, roles: Iterable[events.DesiredRole]
) -> dict[names.RoleName, str]:
    """Return the roles that cannot start yet, each with a code that says whether it lacks artifacts or secrets.

    If `releases` is None, no role waits for artifacts. If `secrets` is None, no role waits for secrets.
    """
    artifacts = None if releases is None else store.Store(releases)
    codes = {}
    for wanted in roles:
        if artifacts is not None and not all(
            artifacts.has(artifact.digest) for artifact in wanted.artifacts if artifact.digest
        ):
            codes[wanted.name] = messages.ARTIFACT_PENDING
        elif secrets is not None and not secrets.has(secret_references.of_params(wanted.params)):
            codes[wanted.name] = role.SECRET_MISSING
    return codes
