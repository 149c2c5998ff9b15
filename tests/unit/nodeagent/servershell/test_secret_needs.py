"""Which secrets a server fetches and deletes."""

from nodeagent.servershell.downloads import secret_needs
from tiercast_core.document import secret_references

FIRST, SECOND = (secret_references.Reference(name, f"1-{name * 32}") for name in "ab")
BOTH = frozenset({FIRST, SECOND})


def test_a_secret_is_deleted_after_a_grace_period_unless_a_role_may_fall_back_to_it():
    needs, stored = secret_needs.SecretFetchPlanner(), {FIRST.pin, SECOND.pin, "unused"}
    deleted = [
        needs.decide(frozenset({FIRST}), stored, {SECOND.pin}, now).delete for now in (0.0, secret_needs.GRACE_S)
    ]
    assert deleted == [set(), {"unused"}]


def test_a_failing_secret_is_requested_again_and_does_not_delay_the_others():
    needs = secret_needs.SecretFetchPlanner()
    assert needs.decide(BOTH, (), (), 0.0).fetch == FIRST
    needs.record_failure(FIRST.pin, 1.0, 0.0)
    assert needs.decide(BOTH, (), (), 0.0).fetch == SECOND
    waiting = needs.decide(BOTH, {SECOND.pin}, (), 0.0)
    assert waiting.fetch is None
    assert needs.decide(BOTH, {SECOND.pin}, (), waiting.deadline).fetch == FIRST
