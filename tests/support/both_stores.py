"""Runs the tests of a real system once on the built-in store and once on a real etcd."""

import contextlib
import pathlib
import tempfile
from collections.abc import Iterator

import pytest

from tests.support import etcd_cluster

STORES = ("raft", pytest.param("etcd", marks=pytest.mark.etcd))
"""The parameters of a fixture that starts a system."""


@contextlib.contextmanager
def init_options(store: str) -> Iterator[tuple[str, ...]]:
    """Start the store if it is external, and yield the options that make `server init` use it."""
    if store == "raft":
        yield ()
        return
    with (
        tempfile.TemporaryDirectory(prefix="tc-etcd-") as directory,
        etcd_cluster.running(pathlib.Path(directory, "cluster")) as cluster,
    ):
        yield "--store", f"etcd://{cluster.endpoint('e0')}/tiercast"
