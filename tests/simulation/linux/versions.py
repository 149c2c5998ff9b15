"""Stands for the launcher and the installed versions of a machine, and gives each process its version."""

import functools
import types

import anyio
import msgspec

from nodeagent.installer import launcher
from nodeagent.servershell.upgrades import installation, upgrade
from tests.simulation.linux.kernel import KERNEL
from tiercast_core import program
from tiercast_core.artifacts import release
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.protocol import events

SOURCE = program.VERSION
PLATFORM = "simulated-3.11"
BROKEN = "-broken"
"""A version with this ending does not start."""
NEW_KEY = "new-key"
"""A label that stands for a key which a server can read only after an upgrade."""


class Versions:
    platform = PLATFORM

    def __init__(self):
        self.state, self._present = upgrade.State(SOURCE), {SOURCE}

    def installed_version(self):
        return SOURCE

    def has(self, version):
        return version in self._present

    def read(self):
        return self.state

    def write(self, state):
        self.state = state

    async def stage(self, files):
        version = release.read_index(files / release.INDEX)[1].version
        await anyio.sleep(2.0)
        self._present.add(version)

    async def check(self, version):
        await anyio.sleep(0.5)

    def clean_up(self, needed):
        self._present = {version for version in self._present if version in needed or version == SOURCE}


def _launch():
    """Do what the launcher does before the agent starts."""
    versions = getattr(KERNEL.current.machine, "versions", None)
    if versions is not None:
        if versions.state.current.endswith(BROKEN):
            state = launcher.given_up(msgspec.to_builtins(versions.state), "the server agent exited with status 1")
            versions.state = msgspec.convert(state, upgrade.State)
        KERNEL.current.version = versions.state.current
    return versions


class _Program(types.ModuleType):
    def __getattribute__(self, name):  # Python 3.14 would bypass a property of a module
        if name != "VERSION":
            return super().__getattribute__(name)
        process = KERNEL.current
        return getattr(process, "version", None) or getattr(process.parent, "version", SOURCE)


def _unreadable(check, body):
    if program.VERSION == SOURCE and f'"{NEW_KEY}":'.encode() in body:
        return events.Refusal(site_reader.UNREADABLE, f"unknown key {NEW_KEY}")
    return check(body)


def install():
    site_reader.check_readable = functools.partial(_unreadable, site_reader.check_readable)
    installation.find = _launch
    program.__class__ = _Program
