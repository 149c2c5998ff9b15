"""The reason of a revert outlasts the failure, so it must not say what the role was running at that moment."""

import pytest

from tiercast_core.propagation.protocol import role_details

STATES = role_details.NOT_RUNNING, role_details.STOPPING, role_details.describe_parameters("last good")


@pytest.mark.parametrize("state", [*STATES, role_details.describe_parameters("previous", is_stopping=True)])
def test_a_lasting_record_keeps_only_the_cause(state):
    assert role_details.without_momentary_state(f"till: crashed; {state}; b2 too") == "till: crashed; b2 too"
