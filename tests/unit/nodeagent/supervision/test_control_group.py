"""Control groups of roles: where they may be made, what is in them, and what of a limit this machine can keep."""

import pathlib

import pytest

from nodeagent.supervision import control_group


@pytest.fixture
def group(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> pathlib.Path:
    """Of the role `web`; plain files stand for the kernel's."""
    above = tmp_path / "cgroup"
    above.mkdir()
    monkeypatch.setattr(control_group, "root", lambda: above)
    monkeypatch.setattr(control_group.os, "access", lambda *_: True)
    directory = tmp_path / "node"
    directory.mkdir()
    made = control_group.ensure(directory, "web")
    assert made is not None
    assert made.parent.parent == above
    for one in (above, made.parent):
        (one / "cgroup.subtree_control").write_text("cpu", encoding="ascii")
    return made


def test_members_are_those_of_the_role_or_of_the_whole_node(group: pathlib.Path, tmp_path: pathlib.Path) -> None:
    other = control_group.ensure(tmp_path / "node", "db")
    assert other is not None
    (group / "cgroup.procs").write_text("11\n12\n", encoding="ascii")
    (other / "cgroup.procs").write_text("13\n", encoding="ascii")
    assert control_group.member_pids(tmp_path / "node", "web") == {11, 12}
    assert control_group.member_pids(tmp_path / "node", None) == {11, 12, 13}
    assert control_group.member_pids(tmp_path / "elsewhere", None) == frozenset()
    assert control_group.ensure(tmp_path / "elsewhere", "web") is None
    assert len(list(group.parent.parent.glob("tiercast-*"))) == 1, "none is left that nobody would find again"


def test_limits_are_written_for_the_whole_tree_and_unenforceable_ones_are_reported(
    group: pathlib.Path,
) -> None:
    assert control_group.set_limits(group, 64 * 1024**2, None) == ""
    assert (group / "memory.max").read_text(encoding="ascii") == "67108864"
    assert (group.parent / "cgroup.subtree_control").read_text(encoding="ascii") == "+memory"
    assert control_group.set_limits(group, None, 150) == ""
    assert (group / "cpu.max").read_text(encoding="ascii") == "150000 100000"
    assert (group / "memory.max").read_text(encoding="ascii") == "max"
    (group.parent.parent / "cgroup.subtree_control").unlink()
    assert control_group.set_limits(group, None, 50) == "cpu: no such file or directory"


def test_under_systemd_only_a_delegated_group_is_used(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "system.slice" / "tiercast.service" / "main").mkdir(parents=True)
    (tmp_path / "cgroup").write_text("0::/system.slice/tiercast.service/main\n", encoding="utf-8")
    (tmp_path / "mountinfo").write_text(f"30 23 0:26 / {tmp_path} rw - cgroup2 none rw\n", encoding="utf-8")
    monkeypatch.setattr(control_group, "PROC", tmp_path)
    monkeypatch.setattr(control_group, "SYSTEMD", tmp_path)
    delegated = {tmp_path / "system.slice" / "tiercast.service"}
    monkeypatch.setattr(control_group, "_is_delegated", lambda one: one in delegated)
    find_root = control_group.root.__wrapped__
    assert find_root() == tmp_path / "system.slice" / "tiercast.service"
    delegated.clear()
    assert find_root() is None
    monkeypatch.setattr(control_group, "SYSTEMD", tmp_path / "none")
    assert find_root() == tmp_path / "system.slice" / "tiercast.service" / "main"


def test_limits_never_enable_controllers_in_a_unit_that_systemd_could_not_restart(tmp_path, monkeypatch):
    own, companion = tmp_path / "tiercast.service", tmp_path / "tiercast-programs.service"
    for unit in (own, companion):
        unit.mkdir()
        for name, text in (("controllers", "cpu memory"), ("type", "domain"), ("procs", "")):
            (unit / f"cgroup.{name}").write_text(text, encoding="ascii")
    delegated = {own}
    monkeypatch.setattr(control_group, "SYSTEMD", tmp_path)
    monkeypatch.setattr(control_group, "_own_group", lambda: own)
    monkeypatch.setattr(control_group, "_is_delegated", delegated.__contains__)
    monkeypatch.setattr(control_group, "root", control_group.root.__wrapped__)
    monkeypatch.setattr(control_group, "_systemd_version", lambda: 257)
    assert control_group.why_controller_unusable("memory") == ""
    monkeypatch.setattr(control_group, "_systemd_version", lambda: 258)
    assert "server install" in control_group.why_controller_unusable("memory")
    delegated.add(companion)
    assert (control_group.root(), control_group.why_controller_unusable("memory")) == (companion, "")
    (companion / "cgroup.procs").write_text("12\n", encoding="ascii")
    assert "contains processes" in control_group.why_controller_unusable("memory")
