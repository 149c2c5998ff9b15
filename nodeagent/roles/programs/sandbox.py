"""Resolves a program's `sandbox` parameter for this server, and checks that the server can provide it.

A setting is either enforced as written or rejected with `sandbox_unavailable`.

A private `/tmp` is a folder of the worker process rather than of the machine's `/tmp`, where a cleaner could delete
it and another user could take its name.
"""

import os
import pathlib
from collections.abc import Iterable

import anyio.to_thread

from nodeagent.roles import process_params
from nodeagent.supervision import child_setup, machine_errors, orphans
from tiercast.common import redaction, settings
from tiercast_core import effects, role
from tiercast_core.document import model


def forbids_new_privileges(params: process_params.ProcessParams) -> bool:
    """Return whether the parameter or the application's grant sets `no_new_privileges`."""
    is_declared = params.sandbox is not None and params.sandbox.no_new_privileges
    return is_declared or model.NO_NEW_PRIVILEGES_VARIABLE in params.environment


def describe_mounts(
    params: process_params.ProcessParams, context: role.Context, base_directory: str, data_directory: str
) -> effects.Mounts | None:
    """Return the program's view of the file system, or None if the program sees what the server sees."""
    if params.sandbox is None or not params.sandbox.needs_mounts:
        return None
    layout = settings.ServerDirectoryLayout(context.server_directory)
    return effects.Mounts(
        private_tmp=str(_private_tmp_path(context)) if params.sandbox.private_tmp else "",
        read_only_system=params.sandbox.read_only_system,
        state_directories=tuple(dict.fromkeys((context.state_directory, base_directory))),
        server_directories=(str(layout.root), str(layout.run), str(layout.releases)),
        data_directory=data_directory,
    )


def check(bounds: effects.Bounds, directory: pathlib.Path, executables: Iterable[str]) -> None:
    """Set up the sandbox in a short-lived process. Raises `RoleRefusedError` (`sandbox_unavailable`) if that fails, or
    if the sandbox hides one of the `executables`.
    """
    if not bounds.no_new_privileges and bounds.mounts is None:
        return
    paths = [str(directory / word) for word in executables if "/" in word]
    try:
        problem = child_setup.find_sandbox_problem(bounds, str(directory), list(filter(os.path.isfile, paths)))
    except OSError as error:
        if machine_errors.classify(error) is not None:
            raise
        problem = redaction.reason(error)
    if problem:
        detail = f"this server cannot provide the program's sandbox: {problem}"
        raise role.RoleRefusedError("sandbox_unavailable", detail.encode(errors="replace").decode())


async def remove_private_tmp(context: role.Context) -> None:
    """Delete the role's private `/tmp` and `/var/tmp`, if it has any. None of the role's processes may be running."""
    if os.path.lexists(_private_tmp_path(context)):  # noqa: ASYNC240 cheaper than a thread for every role
        directory = pathlib.Path(context.node_directory)
        await anyio.to_thread.run_sync(orphans.remove_private_tmp, directory, context.role)


def _private_tmp_path(context: role.Context) -> pathlib.Path:
    return orphans.private_tmp_path(pathlib.Path(context.node_directory), context.role)
