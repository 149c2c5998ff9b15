"""The names under which role types import the duration grammar of `coordinator.support.units`."""

from coordinator.support import units

PATTERN = units.DURATION_PATTERN
seconds = units.seconds
