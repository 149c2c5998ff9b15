"""The requests and the commands take their rollout options from `stages.Options`."""

import msgspec
import pytest

from tiercast.api import base, secrets, stages, upgrades
from tiercast_cli.releases import rollout_options

_SHARED = (
    "stages stage_s keep stages_default at_once confirm_s by keep_per window auto_revert replace urgent skip_frozen"
)
RELEASED_ORDER = {
    base.Apply: (
        "source if_revision if_generation if_digest if_base_digest message dry_run allow_removals "
        f"steps strand {_SHARED}"
    ),
    base.Plan: f"source full rollback strand {_SHARED}",
    base.Rollback: "to if_revision if_generation message dry_run allow_removals steps strand replace stages "
    "stage_s keep at_once confirm_s by keep_per window auto_revert urgent skip_frozen",
    secrets.Put: f"message dry_run {_SHARED} name value",
    secrets.Rotate: f"message dry_run {_SHARED} patterns",
    upgrades.Upgrade: "version rollback stages stage_s by window at_once replace skip_frozen message dry_run",
}


@pytest.mark.parametrize("request_type", RELEASED_ORDER)
def test_a_request_keeps_the_field_order_on_which_stored_digests_depend(request_type):
    released = RELEASED_ORDER[request_type].split()
    assert [name for name in request_type.__struct_fields__ if name in released] == released


def test_a_request_rejects_an_option_that_it_does_not_accept():
    with pytest.raises(msgspec.ValidationError, match="urgent"):
        msgspec.json.decode(b'{"urgent": true}', type=upgrades.Upgrade)


def test_the_options_of_a_request_omit_its_own_fields():
    request = base.Rollback(to=3, keep=2, urgent=True)
    assert stages.options_of(request) == stages.Options(keep=2, urgent=True)


def test_every_option_has_a_flag():
    defined_apart = {"strand", "stages", "stages_default"}
    assert rollout_options._FLAGS.keys() == set(stages.Options.__struct_fields__) - defined_apart
