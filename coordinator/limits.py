"""Defines every limit of the system, each with its reason. The unit is part of the name."""

# The document (rule S19): what a 10,000-server system needs, times three.
DOCUMENT_BYTES = 32 * 1024 * 1024
DOCUMENT_WARN_BYTES = 8 * 1024 * 1024
SITES = 1_000
SERVERS = 10_000
ROLES = 100_000
NESTING = 32
STRING_BYTES = 64 * 1024
NAME_CHARACTERS = 63  # a DNS label, so that names can become host names
NODE_NAME_CHARACTERS = 120  # a file name is 255 bytes; room for suffixes
FINDINGS = 200  # a person reads no more, and the answer stays bounded
OVERRIDE_DAYS = 30
REMOVALS_UNSAID = 100  # servers, or roles: a change that removes more, and most of them, needs the number
PLAN_BYTES = (
    16 * 1024 * 1024
)  # of a plan as data: some 20,000 changed roles; together with its text it fits an answer
PLAN_TEXT_BYTES = 6 * 1024 * 1024  # of a plan as text, with --full

# Frames of a hop.
FRAME_BYTES_UNAUTHENTICATED = 4 * 1024  # hello with its admission is about 700 bytes
FRAME_BYTES = 1024 * 1024  # a chunk, its envelope and room
CHUNK_BYTES = 256 * 1024  # a heartbeat waits at most for a chunk of this size
INLINE_BYTES = 64 * 1024  # a body up to this size is sent within the offer
ASK_PART_BYTES = 256 * 1024
ASK_BYTES = DOCUMENT_BYTES + ASK_PART_BYTES  # the largest request is an upload
ASKS_UNDER_WAY = 64  # per link and direction
ASKS_WAITING = 512  # more of them from a WS to MIC, for long polls: 48 KiB each at the WS, 11 KiB at MIC
ASK_WAITING_BYTES = 16 * 1024  # of each of those, so that a link holds at most 8 MiB for them
FRAMES_PER_S = 1_000  # of a link that forwards no people's requests; an IC of 1,000 busy servers sends 20 roll-ups a second
FRAMES_AT_ONCE = (
    2_000  # before that limit applies: a table of acks, a document in chunks and the heartbeats beside it
)
WRITE_BUFFER_BYTES = (
    4 * 1024 * 1024
)  # a child whose unread data exceeds this is disconnected; other children are not affected
SENDS_UNDER_WAY = 64
LINKS = 4096  # per listener; above the 1,000 children of a herd
UNKNOWN = 1024  # unauthenticated connections of a listener: 1,000 handshakes at once, some 60 MB of TLS
LISTEN_BACKLOG = 1024  # 100 made 500 connects take 3-5 s
ACK_ROLES = 32  # unhealthy roles named in one ack
ROLLOUT_STAGES = 32  # each stage takes its healthy time, so a rollout with more would last for hours
EARLY_SERVERS = 256  # named one by one in a stage of a rollout: every server stores the target
DETAIL_CHARACTERS = 400
BOOTS = 2**40  # of one server; a node's own counter is a million times larger and still fits 64 bits
BOOTS_AT_ONCE = (
    2**20
)  # a parent may raise a child's counter by at most this, so that one wrong message cannot use it up
OBJECTS_UPWARD = (
    4  # trust, record and target of a child that is ahead, and room for one; each costs a verification
)

# Timers of a hop.
HEARTBEAT_S = 2.0
SILENT_S = 5.0
HELLO_S = 5.0  # a peer that has not sent its hello by then is disconnected
DIAL_TIMEOUT_S = 3.0
CONNECT_PATIENCE_S = 5.0  # of a command: WS restarts in one second, in several under load
CONNECT_AGAIN_S = (
    0.15  # a refused connection costs little; a person waits at most this much longer than necessary
)
BACKOFF_MIN_S = 0.2
BACKOFF_CLAMP_MIN_S = 2.0
BACKOFF_CLAMP_MAX_S = 30.0
BACKOFF_PEOPLE_S = (
    0.5  # of WS and DC, in place of 2 s: they are few, and people wait for the MIC that they look for
)
ROLLUP_FLUSH_S = 0.05
ROLLUP_PROGRESS_S = 0.2  # of acks that only show progress, while `ROLLUP_MANY` others are awaited
ROLLUP_MANY = 100  # each report costs MIC 0.1 ms, and is worth it where it is about many servers
FRESH_S = 10.0
STALE_S = 60.0
READY_TIMEOUT_S = 60.0
DRAIN_S = 30.0
PREFERRED_PARENT_RETRY_S = 2.0  # how often a child that is connected elsewhere tries its preferred parent
REFERRALS = 8  # addresses that a child takes from one parent: five MICs and some ICs
REFERRAL_RETRY_S = 10.0  # while MIC is away, every parked server asks the ServerShell beside it this often

# Supervision.
CRASHES_UNTIL_LAST_GOOD = 3
CRASH_WINDOW_S = 60.0
RESTART_BACKOFF_MIN_S = 0.2
RESTART_BACKOFF_MAX_S = 30.0
STOP_TIMEOUT_S = 10.0
NODE_STOP_TIMEOUT_S = 45.0  # longer than a drain plus a role's stop
SERVER_STOP_TIMEOUT_S = 2 * NODE_STOP_TIMEOUT_S  # once for stopping in `start_after` order, once for the rest
LOG_ROTATE_BYTES = 10 * 1024 * 1024  # a log and the one before it: 20 MiB of each role

# MIC and its store.
REVISIONS_KEPT = 100
BODIES_KEPT_BY_MIRROR = 4  # active, prepared, the one before, and one last good: bases of deltas
SEEN_COMMIT_S = 1.0
SEEN_COMMIT_MAX_S = 5.0  # with 10,000 servers on a busy machine; the next MIC knows nothing newer
HOLDS = 1_000  # servers and sites in maintenance, and freezes: some 300 KiB in one value of the store
HOLD_S = 366 * 86400.0  # a longer one is forgotten, not meant
LEASE_TTL_S = 5.0
STORE_VALUE_BYTES = 1536 * 1024  # etcd's default limit for a request
STORE_TXN_BYTES = 48 * 1024 * 1024  # one apply contains a whole document
STORE_TXN_OPERATIONS = 4096
STORE_KEY_BYTES = 1024
STORE_SESSIONS = 256  # of request ids; the least recently used one is removed first
STORE_REQUESTS = 64  # results remembered per session: as many as it may have pending
STORE_HISTORY_S = 600.0  # a watch may go back so long, within the bytes below
STORE_HISTORY_REVISIONS = 4096  # changes that are kept however old they are
STORE_HISTORY_BYTES = 64 * 1024 * 1024  # about 75,000 changes of small keys
STORE_WATCH_EVENTS = (
    8192  # queued for one slow watcher, above the largest transaction; then the watch is reset
)
STORE_WATCH_BYTES = 64 * 1024 * 1024

# The users' own keys, below /kv/.
KV_QUOTA_BYTES = 256 * 1024 * 1024  # keys and values; the configuration's own writes are not counted
KV_KEYS = 500_000  # each costs about 500 bytes of memory at every member, and a count at MIC
KV_TXN_BYTES = STORE_VALUE_BYTES + 4096  # the largest value, with its key and a condition
KV_TXN_OPERATIONS = 128  # what etcd takes
KV_PAGE_KEYS = 1000
KV_DELETE_KEYS = 10_000  # by one prefix: about 50 ms in which no other entry is applied
KV_PAGE_BYTES = 4 * 1024 * 1024  # one answer; the link sends others between its chunks
KV_LEASES = 10_000
KV_LEASE_MIN_S = 2.0  # a shorter lease would expire during an election
KV_LEASE_MAX_S = 30 * 86400.0
KV_WRITES_UNDER_WAY = 32  # half of what a session remembers
KV_REQUESTS_PER_S = 2000.0  # of one token, sustained
KV_REQUESTS_BURST = 4000.0
KV_KEYS_PER_REQUEST = 1000.0  # read at once; every further thousand counts as another request of the token
PUBLISHED_BYTES = 64 * 1024 * 1024  # keys and values of one site; each of its servers holds them in memory
PUBLISHED_KEYS = 100_000  # of one site; each costs about 500 bytes of memory on every server
PUBLISHED_PREFIXES = 32  # every signed snapshot lists them all
PUBLISHED_PART_BYTES = (
    64 * 1024
)  # in flight on one connection, and so the most that can queue ahead of a revision
PUBLISHED_CONFIRM_S = 5.0  # between two signed confirmations of unchanged keys
KV_REPEATABLE = (
    200_000  # request ids remembered at a time, about 150 MB at every member: 220 a second continuously
)

# People.
PASSWORD_MEMORY_KIB = (
    64 * 1024
)  # makes guessing expensive: the second choice of RFC 9106, 266 ms per hash here
PASSWORD_PASSES = 3
PASSWORDS_AT_ONCE = 2  # each holds that memory
PASSWORDS_WAITING = 32  # the last one waits 5 s
PASSWORD_CHARACTERS_MIN = 10
PASSWORD_CHARACTERS = 256  # a sentence; more would only take time
TRIES_OF_SOURCE = 20  # failed logins of a whole office behind one address in a morning
TRY_OF_SOURCE_S = 6.0
TRIES_AT_ACCOUNT = 5  # from one source, then they are slowed down
TRY_AT_ACCOUNT_S = 30.0
TRIES_AT_ACCOUNT_ALL = 60  # from all sources together; with its pace, more than two sources can use up
TRY_AT_ACCOUNT_ALL_S = 10.0
TRIES_KEPT = 4096  # buckets of tries, about 300 bytes each
SOURCE_CHARACTERS = 64  # an IPv6 address with its zone
PEOPLE_PER_DOMAIN = 1_000  # administrators, and programs with a name of their own
TOKENS_PER_PERSON = 32
TOKENS = 10_000
SCOPES_PER_TOKEN = 16
LOGIN_TTL_S = 12 * 3600.0  # one working day
LOGIN_TTL_MAX_S = 30 * 86400.0
TOKEN_TTL_S = 90 * 86400.0  # the default for a token without a lifetime
TOKEN_TTL_MAX_S = 366 * 86400.0
ENTITIES_PER_DOMAIN = 1_000
NOTE_CHARACTERS = 200  # a line
DOMAIN_FILE_BYTES = 2 * 1024 * 1024  # all people and entities of a domain, about 400 bytes each
AUDIT_ENTRIES = 10_000
AUDIT_ENTRY_BYTES = 1024  # with the above: the audit never takes more than 10 MiB of the store
AUDIT_PAGE = 500
EVENTS_KEPT = 5_000  # a year of a calm system, some 1 MiB of the store; the active MIC holds them in memory
AUDIT_LOOKED_AT = 2_000  # entries examined for one answer, about 20 ms

KV_ETCD_ANSWER_BYTES = 16 * 1024 * 1024  # a page is cut to this size; a read without a limit is rejected
KV_ETCD_WATCHES = 1000  # over one stream
KV_ETCD_STREAMS = 24_000  # concurrent requests and streams: a watch and a lease on each connection
KV_ETCD_CONNECTIONS = 12_000  # 10,000 watchers and the writers; up to three descriptors and 30 KiB each
KV_ETCD_PING_S = 4.0  # clients may ask so often whether the connection lives; etcd lets them every 5 s
KV_ETCD_IDLE_S = 600.0  # a connection without a request or a stream is closed; etcd clients reconnect

LOCAL_WATCHERS = 2048  # programs that watch their server's own view; a descriptor and about 12 KiB each

# HTTP.
HTTP_BODY_BYTES = DOCUMENT_BYTES + 64 * 1024
HTTP_WAIT_S = 60.0

# Ports per server address.
PORT_SHELL = 7400
PORT_MIC = 7401
PORT_IC = 7402
PORT_RAFT = 7403
PORT_WS = 8443
UNIX_PATH_BYTES = 107  # sun_path less its NUL

# Secrets.
SECRET_BYTES = 1024 * 1024  # one value; a server keeps it in memory for each role that uses it
SECRET_ENVIRONMENT_BYTES = 100 * 1024  # Linux limits one environment variable to 128 KiB
SECRET_VERSIONS = 10  # kept of each secret, besides those that a current revision uses
SECRETS = 20_000  # a plan reads the whole index
SECRETS_TOTAL_BYTES = 128 * 1024 * 1024  # of all versions; every store member holds them in memory
SECRETS_PER_ROLE = 64  # the role's output is searched for each of them
