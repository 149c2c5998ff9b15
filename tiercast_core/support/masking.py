"""Replaces the values of secrets in the output of programs.

Each line of a value is masked on its own, because output is often quoted line by line. Masking protects against
accidents only: it does not recognise a value that a program encodes, for example as base64.
"""

import functools

MASK = b"[secret]"
SHORTEST_BYTES = 4  # masking shorter values would garble the output, and reveal them by their context
SHORTEST_LINE_BYTES = 8  # of a value with several lines, such as `}` in a JSON file
FRAGMENT_BYTES = 256
FRAGMENTS = 256  # of one value, which limits the cost of each piece of output
VALUES = 256  # of one role; more than its current and previous secrets


class Masker:
    """Replaces the values of one role's secrets with `[secret]` in the role's output. One thread may add values
    while another thread masks output.
    """

    def __init__(self) -> None:
        self._values: dict[tuple[bytes, ...], None] = {}
        self._fragments: tuple[bytes, ...] = ()

    def add(self, value: bytes) -> None:
        """Add a secret value, so that it is masked in all later output."""
        fragments = _fragments(value)
        self._values.pop(fragments, None)
        self._values[fragments] = None
        if len(self._values) > VALUES:
            del self._values[next(iter(self._values))]
        self._fragments = tuple(sorted({part for parts in self._values for part in parts}, key=len, reverse=True))

    def mask(self, data: bytes) -> bytes:
        for fragment in self._fragments:
            data = data.replace(fragment, MASK)
        return data

    def mask_text(self, text: str) -> str:
        if not self._fragments:
            return text
        return self.mask(text.encode(errors="replace")).decode(errors="replace")

    def mask_chunk(self, data: bytes) -> tuple[bytes, bytes]:
        """Mask one chunk of a stream. Return the bytes to write, and a tail that may be the start of a secret
        value.

        The caller prepends the tail to the next chunk, or writes the tail when the stream ends.
        """
        data = self.mask(data)
        if not self._fragments:
            return data, b""
        for start in range(max(data.rfind(b"\n") + 1, len(data) - FRAGMENT_BYTES), len(data)):
            end = data[start:]
            if any(fragment.startswith(end) for fragment in self._fragments):
                return data[:start], end
        return data, b""


@functools.cache
def masker_for_log(log_path: str) -> Masker:
    """Return the `Masker` for a role's output. The path of the role's log file identifies the role. Each process
    has one `Masker` per log file.
    """
    del log_path  # it is only the key of the cache
    return Masker()


def _fragments(value: bytes) -> tuple[bytes, ...]:
    lines = [line.strip() for line in value[: FRAGMENTS * FRAGMENT_BYTES].strip().splitlines()]
    shortest = SHORTEST_BYTES if len(lines) == 1 else SHORTEST_LINE_BYTES
    parts = (line[start : start + FRAGMENT_BYTES] for line in lines for start in range(0, len(line), FRAGMENT_BYTES))
    return tuple(part for part in parts if len(part) >= shortest)[:FRAGMENTS]
