"""A head office behind NAT is restored from its backup at another address."""

import pytest

from tests.soak import lost_head_office

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.timeout(600)]


def test_no_program_restarts_and_an_offline_branch_catches_up(tmp_path):
    assert lost_head_office.play(1, tmp_path).violations == ()
