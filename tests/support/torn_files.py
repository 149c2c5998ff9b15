"""What a power cut or later damage can make of the file `newest` of a configuration cache."""

import itertools

MARK_BYTES = 12


def split(content):
    """Return the main copy, the two slots and the mark."""
    size = (len(content) - MARK_BYTES) // 3
    return [content[start : start + size] for start in range(0, len(content), size)]


def flipped(part):
    return part[:-5] + bytes([part[-5] ^ 1]) + part[-4:]


def torn(before, after):
    """Return the contents that an interrupted write can leave. The mark is written only after the sync."""
    *parts, (mark, _) = zip(split(before), split(after), strict=True)
    choices = [
        [old] if old == new else [old, new, new[:512] + old[512:], old[:512] + new[512:], bytes(len(old))]
        for old, new in parts
    ]
    return [b"".join(chosen) + mark for chosen in itertools.product(*choices)]


def damaged(content):
    """Return the content for each combination of damaged parts, by the positions of those parts."""
    parts = split(content)
    return {
        positions: b"".join(flipped(part) if position in positions else part for position, part in enumerate(parts))
        for count in range(1, 5)
        for positions in itertools.combinations(range(4), count)
    }
