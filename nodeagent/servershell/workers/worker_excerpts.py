"""Cuts the excerpts of a document for the worker processes."""

from nodeagent.servershell.restarts import site_documents
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import core_params, document_keys, excerpts, expansion, model
from tiercast_core.propagation.protocol import messages, objects
from tiercast_core.propagation.transfer import encoding


class Excerpts:
    """Reads the documents in the server agent's cache."""

    def __init__(self, bodies: encoding.BodyCache, documents: site_documents.Documents | None = None) -> None:
        self._bodies = bodies
        self._documents = documents or site_documents.Documents(bodies.get)
        self._unknown_keys: dict[tuple[names.Digest, int], tuple[str, ...]] = {}

    def for_site(self, digest: names.Digest, own: objects.Admission | None) -> expansion.Expanded | None:
        """Return the excerpt for this server's site, or None if the server lacks the document."""
        return self._documents.site_excerpt(digest, own)

    def for_worker(self, digest: names.Digest, own: objects.Admission | None, hello: messages.Hello) -> bytes | None:
        """Return the encoded excerpt for a worker process, or None if the process must get the whole document. That
        is the case if it has a coordinator or a web role, or if the excerpt does not fit
        into a frame.
        """
        site, node = self.for_site(digest, own), self._documents.node(digest, own, hello.name)
        core_types = () if node is None else {placed.type for placed in node.roles} & set(model.CORE_TYPES)
        if site is None or node is None or core_params.MIC in core_types or core_params.WS in core_types:
            return None
        encoded = model.canonical(site.document if core_types else excerpts.excerpt_for_worker(site, node))
        return encoded if len(encoded) <= limits.CHUNK_BYTES else None

    def unknown_keys(self, digest: names.Digest, protocol: int) -> tuple[str, ...]:
        """Return the keys of a document that a worker process with this protocol does not know. An older process
        decodes the whole document, so the whole document is checked.
        """
        body = self._bodies.get(digest)
        if body is None or protocol >= messages.PROTOCOL:
            return ()
        if (digest, protocol) not in self._unknown_keys:
            self._unknown_keys = {key: keys for key, keys in self._unknown_keys.items() if key[0] in self._bodies}
            self._unknown_keys[digest, protocol] = document_keys.keys_newer_than_protocol(model.decode(body), protocol)
        return self._unknown_keys[digest, protocol]
