"""The table of problems at the top of `tiercast status`."""

import msgspec
import pytest

from tests.support import fake_mic, terminal
from tiercast.api import base, problems


@pytest.mark.parametrize(("kind", "text"), [(problems.SETTINGS, "went back: why"), (problems.ROLE, "(went_back): why")])
def test_the_code_of_a_problem_is_left_out_if_its_summary_repeats_it(tmp_path, kind, text):
    cli, problem = terminal.Terminal(tmp_path), problems.OpenProblem("1", kind, "warning", "it went back", "why", "x")
    listed = (msgspec.structs.replace(problem, code="went_back"),)
    cli.system.answers[base.Verb.STATUS] = msgspec.structs.replace(fake_mic.STATUS, problems=listed, problems_count=1)
    assert text in cli.run("status").out
