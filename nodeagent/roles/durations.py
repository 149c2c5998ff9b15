"""Makes the duration syntax of `coordinator.support.units` available under the names that role types import."""

from coordinator.support import units

PATTERN = units.DURATION_PATTERN
seconds = units.parse_duration_s
