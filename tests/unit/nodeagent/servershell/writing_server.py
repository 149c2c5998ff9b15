"""The part of a server agent that accepts the writes of its programs."""

import types

from nodeagent.servershell.local import local_writes
from tests.support import mic_world
from tiercast.common import settings

EVERYTHING = (b"",)


def content(revision):
    return types.SimpleNamespace(digest=str(revision), version=types.SimpleNamespace(revision=revision))


def server(root, newest=2):
    shell = types.SimpleNamespace(content=content(newest), running=types.SimpleNamespace(content=content(2)))
    env = types.SimpleNamespace(own=None, clock=mic_world.Clock(), random=mic_world.Random())
    writes = local_writes.LocalWrites(settings.ServerDirectoryLayout(root), shell, env)
    writes._outboxes = {b"/kv/sales/a1/": "/kv/sales/{server}/"}
    writes._reports = {b"/kv/status/a1/": "/kv/status/{server}/"}
    return writes
