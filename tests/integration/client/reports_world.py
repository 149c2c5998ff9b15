"""A real coordinator and web role, with a new folder of settings for each test and the list of its readers."""

import contextlib
import dataclasses
import itertools
import os

import pytest

from tests.support import conditions, direct_world
from tiercast.api import base, readers
from tiercast.settings import live, sources

FOLDERS = (f"shop{number}/" for number in itertools.count())


@dataclasses.dataclass
class Pool:
    size: int = 5


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("reports")) as running:
        yield running


@pytest.fixture
def client(system, monkeypatch):
    monkeypatch.setattr(live, "READ_S", conditions.EFFECT_S)
    monkeypatch.setattr(sources, "SECRETS_S", 0.05)
    with contextlib.closing(system.client()) as own:
        yield own


@pytest.fixture
def folder():
    return next(FOLDERS)


@pytest.fixture
def environment(system):
    token = system.world.token.text
    return os.environ | {"TIERCAST_SERVER": system.url, "TIERCAST_CA": str(system.ca), "TIERCAST_TOKEN": token}


def listed(system, folder):
    return system.request(base.Verb.KV_READERS, readers.ListReaders(prefix=folder))["readers"]


def await_states(system, folder, *states):
    def check():
        found[:] = listed(system, folder)
        return [one["state"] for one in found] == list(states)

    found = []
    conditions.until(check, lambda: f"the states are {states}, not {found}")
    return found
