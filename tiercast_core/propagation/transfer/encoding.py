"""Compresses documents and splits them into chunks for children, and reassembles received chunks.

An encoded document is one zstd frame. If the parent also has the child's current document, the parent uses that
document as the zstd prefix, which produces a delta. A change to one server out of a thousand then takes about 130
bytes. `window_log` covers both the prefix and the document, and long-distance matching is enabled. Without these
two settings, a delta would silently stop saving space for documents above 2 MiB.

If compression saves nothing, the plain document is sent, because it is cheaper to read. Between processes on one
machine, the plain document is sent unless compression at least halves its size.

Within one machine, decompressing takes longer than copying. Over a network, compression is faster even at 25 Gbit/s,
because all children share the parent's link but decompress in parallel.

Invariants:

- An `Assembly` that receives every chunk of `encode(body, base)` returns `body` or raises `errors.ProtocolError`.
- The memory use of an `Assembly` is limited by the document size in the signed revision record.
"""

import hashlib
from collections import OrderedDict
from compression import zstd
from typing import cast

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.propagation.protocol import messages
from tiercast_core.propagation.transfer import prefix_digest

# Level 3 saves at most 3% of a document; a discarded delta takes twice as long, and all children wait for it.
_LEVEL = 1
_ENCODINGS_KEPT = 20  # full and delta for the coordinator's four documents, so none is encoded twice
_PLAIN_BYTES = 2048  # bodies up to this size are sent uncompressed
_WORTH_IT = 4  # how many times smaller than the body a delta must be; otherwise it costs both ends more than it saves
# The same ratio for compression between two processes of one machine, where decoding takes longer than copying.
_LOCAL_WORTH_IT = 2
_BASE_BYTES_MIN = 8  # zstd takes no shorter prefix
_BUCKET_LOG = 6  # with fewer candidates, the copies of a file at a thousand sites hide the one long match
_WINDOW_LOG_MIN = 17
_WINDOW_LOG_MAX = 27  # 128 MiB covers the prefix and the body at the size limit of a document (2 x 32 MiB)


def digest_of(body: bytes) -> names.Digest:
    """Return the hexadecimal sha256 digest of a document's bytes."""
    return names.Digest(hashlib.sha256(body).hexdigest())


def _window_log(size_bytes: int) -> int:
    return max(_WINDOW_LOG_MIN, min(_WINDOW_LOG_MAX, (size_bytes + 1024).bit_length()))


def encode(body: bytes, base: bytes | None) -> bytes:
    """Compress a document into one zstd frame. If `base` is given, the result is a delta against that document.
    Without a base, a tiny or incompressible document is returned uncompressed.
    """
    if base is None and len(body) <= _PLAIN_BYTES:
        return body or zstd.compress(body)
    parameter = zstd.CompressionParameter
    options: dict[int, int] = {parameter.compression_level: _LEVEL}
    if base is None:
        packed = zstd.compress(body, options=options)
        return packed if len(packed) < len(body) else body
    options[parameter.window_log] = _window_log(len(body) + len(base))
    options[parameter.enable_long_distance_matching] = 1
    options[parameter.ldm_bucket_size_log] = _BUCKET_LOG
    return zstd.compress(body, options=options, zstd_dict=zstd.ZstdDict(base, is_raw=True).as_prefix)


def decode(data: bytes, base: bytes | None, size_bytes: int) -> bytes:
    """Decode a document of exactly `size_bytes`. Raises `errors.ProtocolError` if the data is corrupt or has
    another size.
    """
    if len(data) == size_bytes and base is None:
        return data
    window_log = _window_log(
        size_bytes + (0 if base is None else len(base))
    )  # so that a small body cannot request 128 MiB
    options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: window_log}
    if base is not None and len(base) < _BASE_BYTES_MIN:
        raise errors.ProtocolError(
            f"cannot apply a delta because its base document is too short: {len(base)} bytes "
            f"(minimum {_BASE_BYTES_MIN})"
        )
    prefix = None if base is None else zstd.ZstdDict(base, is_raw=True).as_prefix
    try:
        decompressor = zstd.ZstdDecompressor(zstd_dict=prefix, options=options)
        body = decompressor.decompress(data, max_length=size_bytes + 1)
    except zstd.ZstdError as problem:
        raise errors.ProtocolError(f"the document cannot be decompressed ({redaction.reason(problem)})") from None
    if len(body) != size_bytes:
        raise errors.ProtocolError(
            f"the size of the received document does not match its signed revision record: {len(body)} bytes "
            f"(expected {size_bytes})"
        )
    return body


class BodyCache:
    """An in-memory cache of documents by digest, and of their most recently used compressed forms."""

    def __init__(self) -> None:
        self._bodies: dict[str, bytes] = {}
        self._encodings: OrderedDict[tuple[str, str], bytes] = OrderedDict()
        self._chosen: dict[tuple[names.Digest, names.Digest], str] = {}
        """For each pair of a document and a possible delta base, the base that is actually used. The value is
        empty if a delta is not worthwhile.
        """
        self._trails: dict[str, prefix_digest.Trail] = {}
        """The intermediate sha256 states of large received documents. They speed up hashing the next document,
        which is usually similar (see `prefix_digest`).
        """

    def __contains__(self, digest: object) -> bool:
        return digest in self._bodies

    @property
    def digests(self) -> tuple[names.Digest, ...]:
        """Return the digests of all cached documents."""
        return cast("tuple[names.Digest, ...]", tuple(self._bodies))

    def get(self, digest: str) -> bytes | None:
        return self._bodies.get(digest)

    def add(self, digest: names.Digest, body: bytes) -> None:
        self._bodies[digest] = body

    def retain(self, digests: frozenset[names.Digest]) -> None:
        """Remove all documents except those with these digests."""
        for digest in tuple(self._bodies):
            if digest not in digests:
                del self._bodies[digest]
        if self._encodings:
            for pair in [p for p in self._encodings if p[0] not in self._bodies]:
                del self._encodings[pair]
        if self._trails:
            for evicted in self._trails.keys() - self._bodies.keys():
                del self._trails[evicted]
        if self._chosen:
            self._chosen = {pair: used for pair, used in self._chosen.items() if digests.issuperset(pair)}

    def _cached_encoding(self, digest: names.Digest, base: str) -> bytes:
        pair = (digest, base)
        if pair in self._encodings:
            self._encodings.move_to_end(pair)
            return self._encodings[pair]
        encoded = encode(self._bodies[digest], self.get(base) if base else None)
        self._keep_encoding(pair, encoded)
        return encoded

    def _keep_encoding(self, pair: tuple[str, str], encoded: bytes) -> None:
        self._encodings[pair] = encoded
        while len(self._encodings) > _ENCODINGS_KEPT:
            self._encodings.popitem(last=False)

    def chunk(self, digest: names.Digest, base: str, offset: int, *, local: bool = False) -> messages.Chunk | None:
        """Return the chunk at `offset` of the compressed document, or None if there is no such document or chunk.

        If the document `base` is cached too and a delta is worthwhile, the chunk is part of a delta against `base`.
        `local` means that the requesting child is on this machine.
        """
        if digest not in self._bodies:
            return None
        chosen_base, body = self._choose_base(digest, base), self._bodies[digest]
        encoding = self._cached_encoding(digest, chosen_base)
        if local and not chosen_base and len(encoding) * _LOCAL_WORTH_IT > len(body):
            encoding = body
        if not 0 <= offset < len(encoding):
            return None
        data = encoding[offset : offset + limits.CHUNK_BYTES]
        return messages.Chunk(digest, chosen_base, offset, len(encoding), len(body), data)

    def _choose_base(self, digest: names.Digest, base: str) -> str:
        """Choose the delta base for sending a document. Return `base` if a delta against that document is possible
        and worthwhile, and otherwise an empty string.
        """
        if len(self._bodies.get(base, b"")) < _BASE_BYTES_MIN:
            return ""
        pair = (digest, names.Digest(base))
        used = self._chosen.get(pair)
        if used is None:
            used = self._chosen[pair] = base if self._is_delta_worthwhile(digest, base) else ""
        return used

    def _is_delta_worthwhile(self, digest: names.Digest, base: str) -> bool:
        return len(self._cached_encoding(digest, base)) * _WORTH_IT <= len(self._bodies[digest])

    def assemble(self, assembly: Assembly, chunk: messages.Chunk) -> bytes | None:
        """Add a received chunk to `assembly`, taking the delta's base document from this cache. Return the document
        once it is complete, and None until then.
        """
        if not chunk.base:
            body = assembly.add(chunk, None)
        else:
            body = assembly.add(chunk, self.get(chunk.base), self._trails.get(chunk.base, ()))
        if assembly.trail:
            self._trails[assembly.digest] = assembly.trail
        return body

    def unpack(self, chunk: messages.Chunk, digest: names.Digest, size_bytes: int) -> bytes | None:
        """Decode a document that arrived as a single chunk. Return None if the chunk does not contain the whole
        document, or if the document does not have the expected digest and size.
        """
        data = chunk.data
        if chunk.digest != digest or chunk.offset or chunk.total != len(data) or chunk.size != size_bytes:
            return None
        if 0 < len(data) == size_bytes < prefix_digest.STEP_BYTES and not chunk.base:
            return data if hashlib.sha256(data).hexdigest() == digest else None
        try:
            return self.assemble(Assembly(digest, size_bytes), chunk)
        except errors.ProtocolError:
            return None

    def cache_encoding(self, came: Assembly, own: names.Digest) -> None:
        """Cache a document in the compressed form in which it arrived, so that a relay need not compress it again
        for its children. `came` is the finished download, and `own` is the digest of the relay's previous document.

        If the parent sent the full document rather than a delta against `own`, the relay assumes that a delta is
        not worthwhile, and sends its children the full document too.
        """
        self._keep_encoding((came.digest, came.base), came.encoding)
        if came.base in ("", own):
            self._chosen[came.digest, own] = came.base

    def inline(self, digest: names.Digest, base: str, *, local: bool = False) -> messages.Chunk | None:
        """Return the whole compressed document as one chunk, or None if it is too large to include in an offer."""
        local = local and len(self._bodies.get(digest, b"")) <= limits.INLINE_BYTES
        chunk = self.chunk(digest, base, 0, local=local)
        return chunk if chunk is not None and chunk.total <= limits.INLINE_BYTES else None


class Assembly:
    """Reassembles one document from chunks that arrive in order."""

    def __init__(self, digest: names.Digest, size_bytes: int) -> None:
        self.digest = digest
        self._size = size_bytes
        self.base = ""
        self.encoding = b""
        """The bytes of the document as they arrived, before decompression. They are set once the last chunk has
        arrived.
        """
        self.trail: prefix_digest.Trail = ()
        """The intermediate hash states of the complete document. They are kept only for large documents."""
        self._pieces: list[bytes] = []
        self.offset = 0

    @property
    def frame(self) -> bytes:
        """Return the zstd frame in which the complete document arrived. Return empty bytes if the document arrived
        uncompressed or as a delta.
        """
        return b"" if self.base or len(self.encoding) == self._size else self.encoding

    @property
    def received_form(self) -> tuple[names.Digest, str, bytes]:
        """Return the form in which the document arrived, as a tuple of three values:

        - The digest of the document.
        - The digest of the delta's base document, or an empty string if the document was not a delta.
        - The zstd frame, or empty bytes if the document was not compressed.
        """
        return (self.digest, self.base, self.encoding if self.base else self.frame)

    def add(self, chunk: messages.Chunk, base: bytes | None, trail: prefix_digest.Trail = ()) -> bytes | None:
        """Add a chunk. Return the document once it is complete and its digest matches, and None until then.

        For a delta, `base` is the document that `chunk.base` identifies, and `trail` has the saved hash states of
        that document. Raises `errors.ProtocolError` if the data is inconsistent. The caller then requests the full
        document once.
        """
        if chunk.digest != self.digest or chunk.offset != self.offset:
            return None  # repeated or out of order: the missing chunk is requested again
        if not chunk.data:
            raise errors.ProtocolError("received an empty chunk of a document")
        if chunk.total > (limit := self._size + limits.CHUNK_BYTES):
            raise errors.ProtocolError(f"the announced transfer is too large: {chunk.total} bytes (limit {limit})")
        if chunk.size != self._size:
            raise errors.ProtocolError(
                f"the announced document size does not match the signed revision record: {chunk.size} bytes "
                f"(expected {self._size})"
            )
        if self._pieces and chunk.base != self.base:
            raise errors.ProtocolError("the received chunks of a delta do not all refer to the same base document")
        if chunk.base and base is None:
            raise errors.ProtocolError("cannot apply a received delta: this server lacks its base document")
        self.base = chunk.base
        self._pieces.append(chunk.data)
        self.offset += len(chunk.data)
        if self.offset < chunk.total:
            return None
        self.encoding = self._pieces[0] if len(self._pieces) == 1 else b"".join(self._pieces)
        body = decode(self.encoding, base if chunk.base else None, self._size)
        if self._size < prefix_digest.STEP_BYTES:
            digest = digest_of(body)
        else:
            digest, self.trail = prefix_digest.hash_incrementally(body, base, trail)
        if digest != self.digest:
            self.trail = ()
            raise errors.ProtocolError("the digest of the received document does not match the signed revision record")
        return body
