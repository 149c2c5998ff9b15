"""Defines the keys in the coordinator's store, and encodes numbers as sortable keys.

Relays and servers may read keys under `/config/`, but never keys under `/private/`.
"""

from tiercast_core import names

TARGET = b"/config/target"
TRUST = b"/config/trust"
RECORDS = b"/config/records/"
ADMISSIONS = b"/config/admission/"
ROLLOUTS = b"/rollouts/"
SEEN = b"/seen/"
AUDIT = b"/audit/"
EVENTS = b"/events/"
"""The event log, in batches keyed by the number of their first event."""
CHANGES = b"/private/changes/"
"""The prefix for the summaries of what each revision changed."""
TRACES = b"/private/traces/"
"""The trace of each revision's rollout."""
MEMBERS = b"/members/"
"""The key prefix for the servers that may run a coordinator. These keys are used only with an external store."""
MOVE = b"/private/move"
"""The key for the record of the store move that is in progress, if there is one."""
TERM = b"/private/term"
LEASE = b"/private/lease"
VERIFIED_TERM = b"/private/verified-term"
"""The term whose leader has found the store intact. Only an external store has it."""
VERIFICATION_REQUEST = b"/private/verification-request"
"""An empty key that a standby writes to make the leader rewrite `VERIFIED_TERM`."""
AUDIT_NEXT = b"/private/audit-next"
DRAFTS = b"/private/drafts/"
PREPARATIONS = b"/private/preparations"
"""The key for the recent preparations and withdrawals, which are kept to detect repeated requests."""
HOLDS = b"/private/holds"
"""The key for the maintenance periods and freezes."""
ENDED_FREEZES = b"/private/ended-freezes"
"""The key for the freezes that operators have ended or replaced after a recovery."""
ROLLOUT = b"/private/rollout"
"""The key for the most recent rollout that was more than a plain apply.

The rollout is also summarised under `MIGRATION`, `STAGED` and `UNCONFIRMED`.
"""
OWED_RELEASES = b"/private/owed-releases/"
"""The records of the releases that servers still owe after their rollout, by ID."""
APPLICATION_ROLLOUTS = b"/private/application-rollouts/"
"""The most recent rollout and the owed releases of each application."""
MIGRATION = b"/private/migration"
"""The current or most recent migration."""
MIGRATION_DOCUMENTS = b"/private/migration-documents/"
"""The key prefix for a migration's starting document, its goal document, and the uploaded files of the goal."""
STAGED = b"/private/staged"
"""The current or most recent staged rollout."""
UNCONFIRMED = b"/private/trial"
"""The current or most recent revision that needs confirmation."""
COMPATIBILITY = b"/private/compatibility"
RECENT_MODE = b"/private/recent-mode"
COMMANDS_0_6 = b"/private/mode-0.6-commands"
"""The three keys in which 0.12.0 stores its compatibility modes; see `old_data.modes`."""
TRIES = b"/private/tries"
"""The key for the saved counts of login attempts."""
LAST_BACKUP = b"/private/last-backup"
"""The key for the record of the last complete backup."""
KV = b"/kv/"
KV_HISTORY = b"/kv-history/"
"""The histories of users' keys, which no user can read as keys."""
KV_PURGED = b"/kv-purged"
"""An empty key whose revision is that of the last purge."""
KV_SCHEMAS = b"/kv-schemas/"
"""The schema of each owned folder, as JSON."""
KV_SECTIONS = b"/kv-sites/"
"""The sections of each owned folder that has values by site, as JSON."""
KV_SITE_TABLES = b"/kv-site-values/"
"""The site table of each such folder, which has no history."""
KV_STAGED = b"/kv-staged/"
"""The last staged change of each folder."""
KV_FOLDERS = b"/kv-folders/"
"""The folders that have a history because they were applied or staged, each with its saved stages as JSON."""
KV_FENCE = b"/kv-fence"
"""An empty key that is written to settle unknown outcomes."""
KV_AND_HISTORY = b"/kv"
"""The common prefix of the keys above, with which one watch gets a change together with its record."""
KV_LEASES = b"/private/kv-leases/"
KV_LEASE_CLOCK = b"/private/kv-lease-clock"
"""The last checkpoint of the lease clock."""
KV_FOLLOWED = b"/private/kv-followed"
"""The folders on which clients of the coordinator report, as JSON."""
KV_REQUESTS = b"/private/kv-requests/"

ACTIVE = b"/private/active/"
"""The active instance of each standby group."""
REMOVED_NAMES = b"/private/removed-names"
"""What the removed roles and sites last were."""
LAST_ACTIVE = b"/private/last-active/"
"""The last active instance of each standby group that has been dissolved."""
VOTES = b"/private/votes/"
"""The coordinator's vote for each standby group."""

FOLDER_RECORDS = KV_SCHEMAS, KV_SECTIONS
"""The kinds of records that belong to an owned folder and share its history."""

NOWHERE = "-"
"""The site name that is used for servers without a site."""


def folder_record(kind: bytes, prefix: bytes) -> bytes:
    """Return the key of a folder's schema or of another record. `kind` is the prefix of such keys."""
    return kind + prefix.removeprefix(KV)


def folder_of_record(key: bytes) -> bytes:
    """Return the owned folder for the key of one of its records. Any other key is returned unchanged."""
    kinds = *FOLDER_RECORDS, KV_SITE_TABLES, KV_STAGED, KV_FOLDERS
    return KV + key.split(b"/", 2)[2] if key.startswith(kinds) else key


def revision_record_key(revision: int) -> bytes:
    return RECORDS + _number(revision)


def document_body_prefix(digest: str) -> bytes:
    """Return the key prefix for the chunks of the document with this digest."""
    return b"/config/bodies/" + digest.encode() + b"/"


def admission(server: names.ServerId) -> bytes:
    return ADMISSIONS + server.encode()


def rollout(rollout_id: names.RolloutId) -> bytes:
    return ROLLOUTS + rollout_id.encode()


def last_seen_key(site: str) -> bytes:
    return SEEN + (site or NOWHERE).encode()


def active(name: str) -> bytes:
    """Return the key of a standby group's active instance."""
    return ACTIVE + name.encode()


def document(revision: int) -> bytes:
    """Return the key prefix for the chunks of a revision's uploaded text."""
    return b"/private/documents/" + _number(revision) + b"/"


def event_batch_key(number: int) -> bytes:
    """Return the key of the event batch that starts with this number."""
    return EVENTS + _number(number)


def change_summary_prefix(revision: int) -> bytes:
    """Return the key prefix for the chunks of a revision's change summary."""
    return CHANGES + _number(revision) + b"/"


def trace(revision: int) -> bytes:
    return TRACES + _number(revision)


def draft(draft_id: str) -> bytes:
    return DRAFTS + draft_id.encode()


def draft_text(draft_id: str) -> bytes:
    """Return the key prefix for the chunks of a draft's text. This prefix is outside `DRAFTS`, so that listing
    drafts does not read their texts.
    """
    return b"/private/draft-texts/" + draft_id.encode() + b"/"


def kv_lease(lease: int) -> bytes:
    """Return the store key that marks a lease as created by a user. Users can revoke only leases that have such a
    key. The key is deleted when the lease ends.
    """
    return KV_LEASES + _number(lease)


def kv_lease_id(key: bytes) -> int:
    """Return the lease to which a key of `kv_lease` belongs."""
    return int(key[len(KV_LEASES) :])


def kv_request(digest: str) -> bytes:
    """Return the key of the idempotency record of a key-value request. The record stores the request's result, so
    that a retry is not executed again.
    """
    return KV_REQUESTS + digest.encode()


def draft_body(draft_id: str) -> bytes:
    """Return the key prefix for the chunks of a valid draft's canonical form."""
    return b"/private/draft-bodies/" + draft_id.encode() + b"/"


def migration_document(kind: str, digest: str) -> bytes:
    """Return the key prefix under which a migration stores the chunks of a document. `kind` is `body` for the
    document itself, and `text` for its uploaded files.
    """
    return MIGRATION_DOCUMENTS + f"{kind}-{digest}/".encode()


def member(server: names.ServerId) -> bytes:
    return MEMBERS + server.encode()


def public_key(server: names.ServerId) -> bytes:
    """Return the store key that holds a server's public key. The secrets in a bundle are encrypted with that
    public key.
    """
    return b"/private/public-keys/" + server.encode()


def encrypted_ca_keys_key(server: names.ServerId) -> bytes:
    """Return the store key for an encrypted copy of the certificate authority's private keys. Each coordinator
    server has its own copy.
    """
    return b"/private/authority/" + server.encode()


def audit(number: int) -> bytes:
    return AUDIT + _number(number)


def _number(value: int) -> bytes:
    """Encode a number so that keys sort numerically."""
    return b"%016d" % value
