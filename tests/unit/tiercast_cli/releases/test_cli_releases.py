"""The sentence with which `apply` ends."""

import pytest

from tiercast.api import stages
from tiercast_cli.console.output import releases

MANY = tuple(f"b{number:03}" for number in range(3, 102))


def release(revision, message="", state="running", **sites):
    return stages.Release(
        id=f"r{revision}",
        revision=revision,
        author="ann",
        message=message,
        programs=("shop",),
        state=state,
        sites=stages.Sites(**sites),
    )


@pytest.mark.parametrize(
    ("change", "others", "expected"),
    [
        (
            release(5, running=("b002",)),
            [release(4, "shop 3", running=("b002",), waiting=MANY)],
            "revision 4 (shop 3) still waits for 99 sites\nb002 runs this change",
        ),
        (
            release(5, running=MANY, waiting=("b001", "b002"), offline=("b002",)),
            [release(5, running=MANY)],
            "99 sites run this change; it waits for b002 (offline), b001",
        ),
        (
            release(5, waiting=("central",), offline=("central",), begun=("central",)),
            [],
            "this change waits for central (partly offline)",
        ),
        (
            release(5, not_installed=("b102",)),
            [release(4, state="paused", waiting=MANY)],
            "revision 4 (shop) is still paused\nb102 is not installed yet",
        ),
        (release(5, failed=("b001",), running=("b002",)), [], "this change has failed at b001; b002 runs it"),
    ],
)
def test_the_sentence_about_this_change_follows_the_other_releases(change, others, expected):
    assert releases.status_sentence(change, others) == expected
