"""Waits for the roles and the programs that use the secrets which `tiercast kv apply` has changed."""

from tiercast import errors
from tiercast.api import secrets
from tiercast.connection import api_client
from tiercast_cli.console import exits, rollout_wait, session
from tiercast_cli.keys import kv_requests
from tiercast_cli.releases import change, review
from tiercast_cli.secrets import secret_wait

TIMEOUT_S = 600.0  # as for `secret put`


def follow(
    console: session.Session, answer: api_client.Answer, found: secrets.FolderApplied, wait: kv_requests.Wait
) -> int:
    """Return the exit code. Standard output stays empty, because it has the result of the keys."""
    timeout_s = TIMEOUT_S if wait.has_default_timeout else wait.timeout_s
    deadline, code = console.clock.monotonic() + timeout_s, int(exits.Exit.OK)
    if found.applied is not None:
        choice = review.ChangeOptions(
            level=rollout_wait.Level.REACHABLE, timeout=timeout_s, if_revision=None, allow_removals=None, message="",
            yes=False, dry_run=False, form="messages",
        )  # fmt: skip
        sender = change.ChangeSubmitter(console, console.client(), choice, change.SINCE)
        sender.undo = change.ABORT
        try:
            code = sender.follow(answer, found.applied)
        except api_client.ProblemError as problem:
            if api_client.code_of(problem) != errors.NotAllowedError.code:
                raise
            console.message(
                "warning: cannot wait for the rollout of the secrets, because this token lacks the scope cfg:r"
            )
    rotated = {one.name: one.version for one in found.secrets if one.previous not in {0, one.version}}
    if code or not rotated or not secret_wait.may_have_programs(found.programs):
        return code
    return secret_wait.await_programs(console, rotated, found.programs, deadline)
