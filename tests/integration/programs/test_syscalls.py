"""Keys are loaded and processes are signalled also by a Python that was built without the newer calls of Linux."""

import os
import re
import signal
import subprocess

import pytest

from tests.tidy import tree
from tiercast_core import names
from tiercast_core.support import syscalls
from tiercast_core.trust import authority, tls

pytestmark = pytest.mark.integration


@pytest.fixture(params=["with", "without"])
def build(request, monkeypatch):
    if request.param == "without":
        for name in ("memfd_create", "MFD_CLOEXEC", "pidfd_open", "P_PIDFD"):
            monkeypatch.delattr(os, name, raising=False)
        monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


def test_a_key_is_loaded_from_a_file_in_memory_that_is_not_inherited(build):
    with os.fdopen(syscalls.memfd_create("key"), "rb") as file:
        assert not os.get_inheritable(file.fileno())
    keys = authority.create_authority(names.ClusterId("c1"), 1e9)
    assert tls.server_context(authority.create_identity(keys, names.ServerId("s1"), 1e9)).get_ca_certs()


def test_a_process_is_signalled_and_awaited_by_its_descriptor_until_it_is_gone(build):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        descriptor = syscalls.pidfd_open(child.pid)
        syscalls.pidfd_send_signal(descriptor, signal.SIGKILL)
        assert os.waitid(syscalls.P_PIDFD, descriptor, os.WEXITED | os.WNOWAIT).si_status == signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        syscalls.pidfd_send_signal(descriptor, 0)
    os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        syscalls.pidfd_open(child.pid)


def test_no_other_module_takes_these_calls_from_python():
    direct = re.compile(r"\b(os|signals?)\.(pidfd_|memfd_|P_PIDFD|MFD_)")
    files = tree.python_files(*tree.PRODUCT)
    assert [path.name for path in files if direct.search(path.read_text(encoding="utf-8"))] == ["syscalls.py"]
