"""The last line of `tiercast check-downgrade` agrees with the warnings before it."""

import pytest

from tests.support import terminal
from tiercast.api import base, compatibility

SECRETS = "the tokens of shop can no longer read secrets"
BY_HAND, ROLLBACK = "do not install 0.13.0 by hand", "tiercast upgrade rollback"


@pytest.mark.parametrize(
    ("warnings", "command", "summary"),
    [
        ((), "", "nothing stands in the way of a downgrade to 0.13.0"),
        (
            (BY_HAND,),
            ROLLBACK,
            (
                f"nothing stands in the way of a downgrade to 0.13.0 with `{ROLLBACK}`, "
                "but a downgrade by hand would undo itself"
            ),
        ),
        ((SECRETS,), "", "a downgrade to 0.13.0 is possible, but has side effects; read the warning first"),
        (
            (SECRETS, BY_HAND),
            ROLLBACK,
            f"a downgrade to 0.13.0 is possible with `{ROLLBACK}`, but has side effects; read the warnings first",
        ),
    ],
)
def test_warnings_change_the_summary_but_not_the_exit_code(tmp_path, warnings, command, summary):
    cli = terminal.Terminal(tmp_path)
    cli.system.answers[base.Verb.DOWNGRADE] = compatibility.Downgrade("0.13.0", (), warnings, command)
    done = cli.run("check-downgrade")
    assert (done.exit, done.out) == (0, f"{summary}\n")
    assert done.stderr.splitlines() == [f"warning: {warning}" for warning in warnings]
