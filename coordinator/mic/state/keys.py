"""The keys of MIC's store, and the encoding of numbers as sortable keys.

Children may read what is below `/config/`, and never anything below `/private/`.
"""

from coordinator import names

TARGET = b"/config/target"
TRUST = b"/config/trust"
RECORDS = b"/config/records/"
ADMISSIONS = b"/config/admission/"
ROLLOUTS = b"/rollouts/"
SEEN = b"/seen/"
AUDIT = b"/audit/"
EVENTS = b"/events/"
"""What has happened, in batches by the number of their first event. Programs of 0.1.0 neither read nor write them."""
CHANGES = b"/private/changes/"
"""What each revision changed; as above."""
TRACES = b"/private/traces/"
"""Where the time of each revision's rollout went; as above."""
MEMBERS = b"/members/"
"""Servers that may run MIC, where the store is in an external engine."""
MOVE = b"/private/move"
"""The members to which the store moves, while it does."""
TERM = b"/private/term"
LEASE = b"/private/lease"
AUDIT_NEXT = b"/private/audit-next"
DRAFTS = b"/private/drafts/"
PREPARATIONS = b"/private/preparations"
"""Recent preparations and withdrawals, to detect repeated requests."""
HOLDS = b"/private/holds"
"""Maintenance and freezes. Programs of 0.1.0 neither read nor write them."""
ROLLOUT = b"/private/rollout"
"""The most recent rollout that was more than a plain apply. `MIGRATION`, `STAGED` and `TRIAL` summarise it for 0.2.0."""
MIGRATION = b"/private/migration"
"""The change in several steps that is under way, or the last one. Programs of 0.1.0 neither read nor write it."""
MIGRATION_DOCUMENTS = b"/private/migration-documents/"
"""Its goal, the document before it, and the uploaded files of the goal."""
STAGED = b"/private/staged"
"""The rollout in stages that is under way, or the last one; as above."""
TRIAL = b"/private/trial"
"""The revision that needs a confirmation, or the last one; as above."""
COMPATIBILITY = b"/private/compatibility"
"""Whether the compatibility mode is on. A system that was never in that mode may lack the key."""
TRIES = b"/private/tries"
"""Counts of password attempts."""
KV = b"/kv/"
KV_LEASES = b"/private/kv-leases/"
KV_REQUESTS = b"/private/kv-requests/"

ACTIVE = b"/private/active/"
"""By set of instances, the one that is active. Programs of 0.1.0 neither read nor write them."""
VOTES = b"/private/votes/"
"""The coordinator's vote for each set of instances. Releases up to 0.2.0 neither read nor write these keys."""

NOWHERE = "-"
"""In place of a site, for servers without one."""


def record(revision: int) -> bytes:
    return RECORDS + _number(revision)


def body(digest: str) -> bytes:
    """Prefix of the chunks of a body."""
    return b"/config/bodies/" + digest.encode() + b"/"


def admission(server: names.ServerId) -> bytes:
    return ADMISSIONS + server.encode()


def rollout(rollout_id: names.RolloutId) -> bytes:
    return ROLLOUTS + rollout_id.encode()


def seen(site: str) -> bytes:
    return SEEN + (site or NOWHERE).encode()


def active(name: str) -> bytes:
    """The active one of a set of instances."""
    return ACTIVE + name.encode()


def document(revision: int) -> bytes:
    """Prefix of the chunks of this revision's uploaded text."""
    return b"/private/documents/" + _number(revision) + b"/"


def events(number: int) -> bytes:
    """A batch of events, by the number of the first."""
    return EVENTS + _number(number)


def changes(revision: int) -> bytes:
    """Prefix of the chunks of what a revision changed."""
    return CHANGES + _number(revision) + b"/"


def trace(revision: int) -> bytes:
    return TRACES + _number(revision)


def draft(draft_id: str) -> bytes:
    return DRAFTS + draft_id.encode()


def draft_text(draft_id: str) -> bytes:
    """Prefix of the chunks of a draft's text; not below the drafts, so that listing drafts does not read the texts."""
    return b"/private/draft-texts/" + draft_id.encode() + b"/"


def kv_lease(lease: int) -> bytes:
    """Exists as long as the lease; only leases with such a key can be ended by users."""
    return KV_LEASES + _number(lease)


def kv_request(digest: str) -> bytes:
    """The result of a repeatable request."""
    return KV_REQUESTS + digest.encode()


def draft_body(draft_id: str) -> bytes:
    """Prefix of the chunks of a valid draft's canonical form."""
    return b"/private/draft-bodies/" + draft_id.encode() + b"/"


def migration_document(kind: str, digest: str) -> bytes:
    """Prefix of the chunks of a document (`body`) or of its uploaded files (`text`)."""
    return MIGRATION_DOCUMENTS + f"{kind}-{digest}/".encode()


def member(server: names.ServerId) -> bytes:
    return MEMBERS + server.encode()


def public_key(server: names.ServerId) -> bytes:
    """The public key of a server, to which the secrets in a bundle are encrypted."""
    return b"/private/public-keys/" + server.encode()


def sealed(server: names.ServerId) -> bytes:
    """The authority's keys, encrypted to the server of a member of MIC."""
    return b"/private/authority/" + server.encode()


def audit(number: int) -> bytes:
    return AUDIT + _number(number)


def _number(value: int) -> bytes:
    """Encode a number so that keys sort numerically."""
    return b"%016d" % value
