"""The system of `tiercast dev` follows the installation from one start to the next."""

import contextlib

from tiercast.common import settings
from tiercast_cli.local.dev import system


def prepare(root):
    with contextlib.ExitStack() as reservations:
        return system.prepare(settings.ServerDirectoryLayout(root), reservations)


def test_the_etcd_port_opens_once_its_dependencies_are_installed(tmp_path_factory, monkeypatch):
    root = tmp_path_factory.mktemp("dev")
    with monkeypatch.context() as without_extra:
        without_extra.setattr(system, "ETCD_MODULES", ("not_installed",))
        first = prepare(root)
    second = prepare(root)
    assert (first.ports.etcd, second.ports.etcd > 0, second.has_moved) == (0, True, True)
    assert second.ca_pem == first.ca_pem
