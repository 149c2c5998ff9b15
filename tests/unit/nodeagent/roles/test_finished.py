"""A one-off program that has finished under the previous release does not run again."""

import types

import msgspec
import pytest

from nodeagent.roles import process_params
from nodeagent.roles.programs import finished

MARKS = [
    ({}, "8c6af212fc41f6d056214fd3418856cd7cf9b0a319c213ca26b800bcd4bea9aa"),
    (
        {
            "ready": {"tcp": 80},
            "health": {"exec": ["a"]},
            "stop": {"timeout": "5s", "delay": "1s"},
            "files": {"a": "b"},
        },
        "e2cdffd8ef30470b84b005fb25055ad1bbb189bc0d085fcbfa4137b502825bd8",
    ),
    (
        {
            "secrets": {"db": {"from": "db/a"}},
            "artifacts": {"app": "app/1"},
            "keys": ["flags/"],
            "sandbox": {"private_tmp": True},
        },
        "eb66ae46bc6a634f7cb8d33adc53c0607fdb8b2b3b9dc615d0e1d204ca4a139a",
    ),
    (
        {"settings": "shop/", "identity": "old", "restart_when": {"exec": ["a"]}},
        "16242ab1cfa62d03cc9ac30cfe3c1d71f47fa47f3d2d74519cb3fdc0e764dc71",
    ),
    ({"ready": {"done": True}}, "eab85c2c05a5bddc21931191eaae12b5785f83edef4a3bfbcfd93127ad8c2d22"),
]
"""Parameters, each with the mark that release 0.12.0 stores for them."""


@pytest.mark.parametrize(("given", "mark"), MARKS)
def test_a_stored_mark_is_valid_until_the_parameters_change(tmp_path, given, mark):
    def is_done(*command):
        params = msgspec.convert({"command": command, "restart": "never", **given}, process_params.ProcessParams)
        return finished.is_done(types.SimpleNamespace(state=tmp_path, identity="once", params=params))

    (tmp_path / "files").mkdir()
    (tmp_path / "files" / ".once.done").write_text(mark)
    assert is_done("migrate"), "add each new parameter to finished._HASHED_IF_SET"
    assert not is_done("migrate", "--again")


def test_naming_root_does_not_make_a_finished_program_run_again(tmp_path):
    def once(**given):
        params = msgspec.convert({"command": ["migrate"], "restart": "never", **given}, process_params.ProcessParams)
        return types.SimpleNamespace(state=tmp_path, identity="once", params=params)

    marker = tmp_path / "files" / ".once.done"
    marker.parent.mkdir()
    finished.mark_done(once(user="root"))
    mark_for_root = marker.read_text()
    assert finished.is_done(once())
    assert marker.read_text() == MARKS[0][1], "release 0.12.0 must recognise the mark"
    assert not finished.is_done(once(user="nobody"))
    assert not finished.is_done(once(user="root", nice=1))
    assert finished.is_done(once(user="root"))
    assert marker.read_text() == mark_for_root
