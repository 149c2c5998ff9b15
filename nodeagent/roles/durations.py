"""Makes the duration syntax of `tiercast.common.units` available under the names that role types import."""

from tiercast.common import units

PATTERN = units.DURATION_PATTERN
seconds = units.parse_duration_s
