"""Maps the name of each migration action to its handler. An action is a step that performs work, such as copying
the store, instead of rolling out a document.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from coordinator.request import context
from coordinator.servers.members import prepare
from tiercast_core.document.migration import mic

Handler = Callable[[context.RequestContext, Mapping[str, Any]], Awaitable[tuple[str, ...]]]
"""Performs an action, and returns what the action is still waiting for. It is called again until it returns
nothing. A handler must be safe to repeat, because a failover can interrupt it at any point.
"""

ACTIONS: Mapping[str, Handler] = {mic.ACTION: prepare.run_action}
