"""Durations and sizes have one grammar, and spellings that released servers cannot read are held back."""

import msgspec
import pytest

from nodeagent.roles import process_params
from tiercast.common import durations, units
from tiercast_core.document import leases, model


@pytest.mark.parametrize(("text", "seconds"), [("1m30s", 90), ("1d", 86400), ("1.5h", 5400), ("1s500ms", 1.5)])
def test_options_and_the_document_read_the_same_durations(text, seconds):
    params = msgspec.convert({"command": ["x"], "start_timeout": text}, process_params.ProcessParams)
    assert process_params.ready_timeout_s(params) == durations.parse_seconds(text) == leases.seconds(text, 0) == seconds
    assert msgspec.convert({"stage_time": text}, model.Rollout).stage_time == text


@pytest.mark.parametrize(
    ("text", "mebibytes"),
    [("512M", 512), ("512Mi", 512), ("512MiB", 512), ("512m", 512), ("1.5G", 1536), ("0.5Gi", 512)],
)
def test_sizes_are_powers_of_1024(text, mebibytes):
    limits = msgspec.convert({"memory": text}, process_params.Limits)
    assert process_params.size_bytes(limits.memory) == mebibytes * 1024**2


@pytest.mark.parametrize("text", ["", "512", "0M", "0.0G", "-1G", "1 G", "1G\n", "1G512M", "1P"])
def test_other_sizes_are_rejected(text):
    with pytest.raises(ValueError, match="is not a size"):
        units.size_bytes(text)
