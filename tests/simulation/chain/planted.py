"""Bugs that the simulation must find. Most of them were real, and planting one undoes its fix.

The story of the same name in `stories` is a short scenario that shows the bug.
"""

from coordinator.propagation import expected
from coordinator.propagation.child import intake
from nodeagent.servershell import trial

BUGS = {}


def bug(plant):
    BUGS[plant.__name__] = plant
    return plant


def replace(owner, name, replacement):
    """Replace something that exists, so that a renamed function cannot leave a bug unplanted."""
    getattr(owner, name)
    setattr(owner, name, replacement)


def returning(result):
    return lambda *_given, **_named: result


@bug
def unconfirmed_change_stays():
    replace(trial.Trial, "deadline", None)
    replace(trial.Trial, "expires", returning(False))


@bug
def agent_restart_extends_the_deadline():
    begin = trial.Trial.__init__
    replace(trial.Trial, "__init__", lambda self, _target: begin(self, None))
    replace(trial.Trial, "resume", returning(None))


@bug
def workers_run_the_active_revision():
    replace(intake.Intake, "_choose", returning(None))


@bug
def canaries_are_expected_on_the_active_revision():
    replace(expected.Expected, "of", returning(None))
