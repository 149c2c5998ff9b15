"""Makes a run cheaper without changing what the product decides."""

import functools
import importlib.metadata
import pathlib

from coordinator.api import openapi
from coordinator.api.http import pages
from coordinator.runtime import credentials
from nodeagent.main import node
from nodeagent.roles import process
from nodeagent.roles.programs import probe_starter
from nodeagent.servershell import certificate_renewal
from nodeagent.servershell.requests import store_orders
from nodeagent.supervision import reaping
from tiercast_core.host import unix_socket
from tiercast_core.trust import passphrases, passwords, signing

NEVER_S, RARELY_S = 1e6, 30.0


def install():
    # These loops look for damage that nobody does here, or repeat work that a notification has already caused.
    unix_socket.CHECK_INTERVAL_S = reaping.ROUND_S = node.LOG_LOOKED_AT_S = process.DRIFT_INTERVAL_S = NEVER_S
    process.PROBLEM_INTERVAL_S = NEVER_S
    certificate_renewal.IDLE_POLL_FACTOR = 1
    certificate_renewal.POLL_INTERVAL_S = credentials.POLL_INTERVAL_S = store_orders.AGAIN_S = RARELY_S
    probe_starter.AFTER_RUNS = NEVER_S  # the simulated machines start a command at no cost
    derive, cheap = passwords._kdf, passwords.Cost(8, 1)
    passwords._kdf = lambda _cost, salt: derive(cheap, salt)
    passphrases.COST = 2**4
    _remember_results()


def _remember_results():
    """All processes share the results of functions that depend only on their arguments."""
    importlib.metadata.entry_points = functools.cache(importlib.metadata.entry_points)
    openapi.document, pages._read = functools.cache(openapi.document), functools.cache(pages._read)
    openapi.document()
    pages.WebUiFiles()
    for name in ("with_name", "with_suffix", "__truediv__"):
        setattr(pathlib.Path, name, functools.cache(getattr(pathlib.Path, name)))
    check, valid = signing._check, set()

    def check_once(key, envelope):
        signed = (
            key.public_bytes_raw(),
            envelope.cluster,
            envelope.kind,
            envelope.key,
            envelope.payload,
            envelope.signature,
        )
        if signed not in valid:
            check(key, envelope)
            valid.add(signed)

    signing._check = check_once
