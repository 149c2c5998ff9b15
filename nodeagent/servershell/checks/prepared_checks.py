"""Checks the roles of a prepared revision for each application that has its artifacts, so that the download of one
application neither delays nor replaces the checks of another.
"""

import anyio.to_thread

from nodeagent.servershell.checks import prepare_check, rehearsal
from tiercast_core.document import applications, expansion
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.child import prepared_body


class PreparedChecks:
    """Runs the checks of the prepared revision whenever the coordinator asks for their result."""

    def __init__(self) -> None:
        self._passed: tuple[str, frozenset[str]] = "", frozenset()
        """A document, and its roles that have passed during a download. The coordinator asks every second
        until then.
        """

    async def with_problems(
        self,
        status: prepared_body.PrepareStatus,
        check_env: rehearsal.CheckEnv,
        body: bytes,
        running: expansion.Expanded | None,
    ) -> prepared_body.PrepareStatus:
        """Return `status` with the problems of the roles in the prepared document `body`."""
        roles, skipped = set[str](), set[str]()
        if status.downloading:
            site = await anyio.to_thread.run_sync(site_reader.read, body, check_env.server)
            placed = [one.name for one in site.by_server.get(check_env.server, ())]
            roles.update(placed)
            skipped.update(one for one in placed if applications.of_role(site.document, one) in status.downloading)
        elif status.progress:
            return status
        passed = self._passed[1] if self._passed[0] == status.digest and status.downloading else frozenset()
        if status.downloading and roles <= skipped | passed:
            return status
        found = await anyio.to_thread.run_sync(
            prepare_check.check_body, check_env.server, body, running, check_env.catalogue, check_env.layout.nodes
        )
        found = tuple(problem for problem in found if problem.role not in skipped)
        found += await rehearsal.find_problems(
            check_env, body, running, passed.union(skipped, (one.role for one in found))
        )
        self._passed = status.digest, frozenset(roles - skipped - {problem.role for problem in found})
        return status.with_problems((*status.problems, *found))
