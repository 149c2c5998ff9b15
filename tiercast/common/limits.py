"""Defines the limits that several modules share, each with its reason. The unit is part of the name."""

# The document (rule S19). These limits are three times what a system of 10,000 servers needs.
DOCUMENT_BYTES = 32 * 1024 * 1024
COMPILE_CPU_S = 60  # several times what the most template steps of a document need
COMPILE_BYTES_PER_S = 100 * 1024  # each such part of a source adds a second; YAML is read several times faster
COMPILE_MEMORY_BYTES = 2 * 1024**3  # a small source may expand to the largest document
COMPILE_MEMORY_PER_BYTE = 200  # parsed YAML with its positions, for each byte of a source
DOCUMENT_WARN_BYTES = 8 * 1024 * 1024
SITES = 1_000
SERVERS = 10_000
SERVERS_PER_TURN = 1_000  # that a request examines before it lets the event loop serve others
ROLES = 100_000
NESTING = 32
STRING_BYTES = 64 * 1024
NAME_CHARACTERS = 63  # a DNS label, so that names can become host names
NODE_NAME_CHARACTERS = 120  # a file name may have 255 bytes, which leaves space for suffixes
FINDINGS = 200  # nobody reads more errors, and the response stays small
OVERRIDE_DAYS = 30
REMOVALS_UNSAID = 100  # removing more servers or roles than this, and most of them, needs confirmation
PLAN_BYTES = 16 * 1024 * 1024  # a plan as data: about 20,000 changed roles, which fit into a response with the text
PLAN_TEXT_BYTES = 6 * 1024 * 1024  # a plan as text, with --full
FORECAST_PROGRAMS = 5_000  # listed by name in a forecast, in about 1 MiB of JSON; the others are counted

# Frames on a connection between two tiers.
FRAME_BYTES_UNAUTHENTICATED = 4 * 1024  # a hello with its membership record is about 700 bytes
FRAME_BYTES = 1024 * 1024  # a chunk with its envelope, plus a margin
CHUNK_BYTES = 256 * 1024  # a heartbeat waits at most for a chunk of this size
INLINE_BYTES = 64 * 1024  # a body up to this size is sent within the offer
ASK_PART_BYTES = 256 * 1024
ASK_BYTES = DOCUMENT_BYTES + ASK_PART_BYTES  # the largest request is an upload
REQUESTS_IN_FLIGHT = 64  # concurrent requests per connection and direction
LONG_POLLS = 32_000  # per web role, so that two accounts with the most watches leave room for others
WAITING_REQUESTS = 1_000  # long polls per account, other than watches; each change of the state wakes many of them
ASK_WAITING_BYTES = 16 * 1024  # per long poll
FRAMES_PER_S = 1_000  # on connections without user requests; a relay with 1,000 busy servers sends 20 roll-ups a second
FRAMES_AT_ONCE = 2_000  # the allowed burst: a table of acks, a chunked document and concurrent heartbeats
WRITE_BUFFER_BYTES = (
    4 * 1024 * 1024
)  # a child whose unread data exceeds this is disconnected; other children are not affected
SENDS_IN_FLIGHT = 64
LINKS = 4096  # per listener; enough for 1,000 children that reconnect together
UNKNOWN = 1024  # unauthenticated connections per listener: 1,000 TLS handshakes take about 60 MB
LISTEN_BACKLOG = 1024  # with a backlog of 100, connecting 500 clients took 3 to 5 s
ACK_ROLES = 32  # unhealthy roles named in one ack
ROLLOUT_STAGES = 32  # each stage takes its healthy time, so a rollout with more would last for hours
EARLY_SERVERS = 256  # servers that a rollout may list individually; every server stores that list
LISTED_BYTES = FRAME_BYTES // 4  # for a list of servers that cannot be compressed; a target is one frame
WINDOW_CHARACTERS = 400  # a maintenance window with two periods for each day of the week needs 250
PENDING_CHANGES = 32  # in a target before equal ones are merged; each takes up to one bit per server
DETAIL_CHARACTERS = 400
BOOTS = 2**40  # per server; a worker's counter is a million times larger and still fits into 64 bits
BOOTS_AT_ONCE = (
    2**20
)  # a parent may raise a child's counter by at most this, so that one wrong message cannot use it up
OBJECTS_UPWARD = 4  # the trust, record and target of a child that is ahead, plus one; each must be verified

# Timers of a connection between two tiers.
HEARTBEAT_S = 2.0
SILENT_S = 5.0
HELLO_S = 5.0  # a peer that has not sent its hello by then is disconnected
DIAL_TIMEOUT_S = 3.0
HANDSHAKE_S = 15.0  # the longest TLS handshake of a child, on a slow line or in an overloaded process
CONNECT_PATIENCE_S = 5.0  # for commands: the web role restarts in one second, or in several under load
CONNECT_AGAIN_S = 0.15  # a refused connection is cheap, and a user waits at most this much longer than necessary
BACKOFF_MIN_S = 0.2
BACKOFF_CLAMP_MIN_S = 2.0
BACKOFF_CLAMP_MAX_S = 30.0
BACKOFF_BUSY_S = 8.0  # for an overloaded parent, which then rejects about 200 handshakes a second of 1,000 children
BACKOFF_PEOPLE_S = 0.5  # instead of 2 s for web roles and domain centres, which are few and keep users waiting
ROLLUP_FLUSH_S = 0.05
ROLLUP_PROGRESS_S = 0.2  # the delay for acks that only show progress, while `ROLLUP_MANY` others are pending
ROLLUP_MANY = 10  # each report wakes the relay and the coordinator, so only the last acks of a site are sent sooner
FRESH_S = 10.0
UPGRADE_SILENT_S = 90.0  # the launcher gives a new agent 60 s to start, and then starts the previous one
STALE_S = 60.0
READY_TIMEOUT_S = 60.0
DRAIN_S = 30.0
PREFERRED_PARENT_RETRY_S = 2.0  # how often a child that is connected elsewhere tries its preferred parent
REFERRALS = 8  # addresses that a child accepts from one parent: five coordinators and some relays
REFERRAL_RETRY_S = 10.0  # how often an unassigned server asks for referrals while the coordinator is down

# Supervision.
CRASHES_UNTIL_LAST_GOOD = 3
CRASH_WINDOW_S = 60.0
PROBATION_S = 60.0  # a program that has been ready for this long has not failed because of its settings
RESTART_BACKOFF_MIN_S = 0.2
RESTART_BACKOFF_MAX_S = 30.0
STOP_TIMEOUT_S = 10.0
SHORT_STOP_S = 40.0  # a program with a longer stop timeout drains; see `document.long_stops`
LONG_STOP_S = 3600.0  # longer work belongs in a job
NODE_STOP_TIMEOUT_S = SHORT_STOP_S + 5.0  # also for `post_stop` and the clean-up
SERVER_STOP_TIMEOUT_S = 2 * NODE_STOP_TIMEOUT_S  # once for stopping in `start_after` order, once for the rest
LOG_ROTATE_BYTES = 10 * 1024 * 1024  # the current log and the previous one take 20 MiB per role

# The coordinator and its store.
REVISIONS_KEPT = 100
BODIES_KEPT_BY_MIRROR = 4  # bases for deltas: the active, prepared, previous and last good revision
SEEN_COMMIT_S = 1.0
SEEN_COMMIT_MAX_S = 5.0  # reached with 10,000 servers on a busy machine; a failover loses newer states
HOLDS = 1_000  # maintenance periods and freezes: about 300 KiB in one store value
HOLD_S = 366 * 86400.0  # a longer maintenance or freeze is probably a mistake
LEASE_TTL_S = 5.0
STORE_VALUE_BYTES = 1536 * 1024  # etcd's default limit for a request
STORE_TXN_BYTES = 48 * 1024 * 1024  # one apply contains a whole document
STORE_TXN_OPERATIONS = 4096
STORE_KEY_BYTES = 1024
STORE_SESSIONS = 256  # sessions that track request ids; the least recently used one is evicted first
STORE_REQUESTS = 64  # results remembered per session: as many as it may have pending
STORE_HISTORY_S = 600.0  # how far back a watch may start, subject to the byte limit below
STORE_HISTORY_REVISIONS = 4096  # changes that are kept regardless of their age
STORE_HISTORY_BYTES = 64 * 1024 * 1024  # about 75,000 events; a put with an idempotency record has three
STORE_WATCH_EVENTS = 8192  # queued for one slow watcher, above the largest transaction; then the watch is reset
STORE_WATCH_BYTES = 64 * 1024 * 1024

# The users' own keys, below /kv/.
KV_QUOTA_BYTES = 256 * 1024 * 1024  # keys and values; the configuration's own writes are not counted
KV_KEYS = 500_000  # each key costs about 500 bytes of memory on every member, plus a count in the coordinator
ETCD_QUOTA_BYTES = 2 * 1024**3  # etcd's default; a larger quota in etcd raises the two above in proportion
KV_TXN_BYTES = STORE_VALUE_BYTES + 4096  # the largest value, with its key and a condition
KV_TXN_OPERATIONS = 128  # the same as etcd's default; in the native API, only operations on a prefix count
KV_TXN_CONDITIONS = 400  # in the native API; a store in etcd takes 456, including the coordinator's own
KV_TXN_PARTS = 2 * KV_TXN_CONDITIONS  # operations and conditions in the native API
KV_TXN_MARKERS = 800  # further operations on the hidden keys that hold types
KV_PAGE_KEYS = 1000
KV_HISTORY_ENTRIES = 20  # of each key under `keys.history`
KV_HISTORY_DELETED_S = 30 * 86400.0  # for which a deleted key keeps its history
KV_SCHEMAS = 64  # every write is compared with each of their prefixes
KV_OWNED_FOLDERS = 256  # as above
KV_CHECKED_KEYS = 10_000  # that one plan or one request checks against a schema
KV_SCHEMA_BYTES = 64 * 1024  # of one schema as JSON; every server receives it with the document
KV_SECTIONS_BYTES = 512 * 1024  # of one folder's sections as JSON; each change stores them whole, with a history entry
KV_SITE_TABLE_BYTES = 1280 * 1024  # of what the sections give all sites; a store value also has room for withheld sites
KV_STAGED_BYTES = 1024 * 1024  # of a staged change with its inverse; its store value also names the sites and programs
KV_SITE_VALUES = 2_000_000  # in all distinct results of one folder; checking them takes up to half a minute
KV_HISTORY_PREFIXES = 64  # every write is compared with each of them
KV_EVENTS_PER_TURN = 500  # of a large change, before the event loop serves others; about a millisecond
KV_TURN_PAUSE_S = 0.001  # after such a part; without a real pause, the thread that syncs the log rarely gets the GIL
KV_DELETE_KEYS = 100_000  # per request; the deletion blocks other writes, and must not cause a failover
KV_PAGE_BYTES = 4 * 1024 * 1024  # per response; other frames are sent between its chunks
KV_LEASES = 12_000  # per account: 10,000 programs stay below the level at which a problem opens
KV_WATCHES = 12_000  # per account and coordinator, over all protocols; the same margin as for leases
KV_LEASE_MIN_S = 2.0  # a shorter lease would expire during an election
KV_LEASE_MAX_S = 30 * 86400.0
KV_LEASE_GRACE_S = 60.0  # a new leader leaves a lease at least this long, so that its holder can reconnect
KV_LEASE_CHECKPOINT_S = 30.0  # the most that a new leader adds to the remaining time; must be below the grace
KV_WRITES_IN_FLIGHT = 32  # half of what a session remembers
KV_REQUESTS_PER_S = 10_000.0  # the sustained rate per token; about what one core can serve
KV_REQUESTS_BURST = 20_000.0
KV_KEYS_PER_REQUEST = 200.0  # every further 200 keys in one read count as another request
PUBLISHED_BYTES = 64 * 1024 * 1024  # keys and values of one site; each of its servers holds them in memory
PUBLISHED_KEYS = 100_000  # of one site; each costs about 500 bytes of memory on every server
PUBLISHED_PREFIXES = 32  # every signed snapshot lists them all
PUBLISHED_PART_BYTES = 64 * 1024  # in flight on one connection, and so the most that can queue ahead of a revision
TRIAL_SILENCE_S = 30.0  # a site that is cut off for this long gives up its trial of settings; a failover is quicker
PUBLISHED_CONFIRM_S = 5.0  # between two signed confirmations of unchanged keys
UPWARD_PREFIXES = 16  # in `keys.report`, and again in `keys.outbox`; every receipt lists them all
UPWARD_POOL_BYTES = KV_QUOTA_BYTES // 2  # for the keys that servers write, so that users' keys always have room
UPWARD_RESERVE_BYTES = KV_QUOTA_BYTES // 16  # besides the pool: once in equal shares, and once for large entries
OUTBOX_ENTRY_BYTES = 1024 * 1024  # also of a reported value; it fits into a store value
OUTBOX_BYTES = 256 * 1024 * 1024  # undelivered, in one outbox of a server: 250,000 entries of 1 KiB
OUTBOX_KEPT_S = 7 * 86400.0  # after the delivery, so that a weekly backup of the head office is enough
OUTBOX_KEPT_BYTES = 1024**3  # of the delivered entries of one outbox; beyond it, the oldest go sooner
REPORT_KEYS = 1000  # under one prefix of a server; one transaction can replace them all
REPORT_BYTES = OUTBOX_ENTRY_BYTES + 64 * 1024  # under one prefix of a server; each change rewrites their file
KV_REPEATABLE = 200_000  # idempotency records per account, about 150 MB at every member; a session needs one

# User accounts.
PASSWORD_MEMORY_KIB = 64 * 1024  # makes guessing expensive: the second choice of RFC 9106, 266 ms per hash here
PASSWORD_PASSES = 3
PASSWORDS_AT_ONCE = 2  # each concurrent hash needs that much memory
PASSWORDS_WAITING = 32  # the last login in the queue waits 5 s
PASSWORD_CHARACTERS_MIN = 10
PASSWORD_CHARACTERS = 256  # enough for a passphrase
TRIES_OF_SOURCE = 20  # a morning's failed logins from a whole office behind one address
TRY_OF_SOURCE_S = 6.0
TRIES_AT_ACCOUNT = 5  # failed logins from one source before it is throttled
TRY_AT_ACCOUNT_S = 30.0
TRIES_AT_ACCOUNT_ALL = 60  # from all sources together; at its refill rate, two sources cannot exhaust it
TRY_AT_ACCOUNT_ALL_S = 10.0
TRIES_KEPT = 4096  # rate limit buckets for logins, about 300 bytes each
SOURCE_CHARACTERS = 64  # an IPv6 address with its zone
PEOPLE_PER_DOMAIN = 1_000  # users and service accounts
TOKENS_PER_PERSON = 32
TOKENS = 10_000
SCOPES_PER_TOKEN = 16
LOGIN_TTL_S = 12 * 3600.0  # one working day
LOGIN_TTL_MAX_S = 30 * 86400.0
TOKEN_TTL_S = 90 * 86400.0  # the default for a token without a lifetime
TOKEN_TTL_MAX_S = 366 * 86400.0
SSO_GROUPS = 1_000  # mapped groups: one for each site of a large system
SSO_SESSIONS = 2_000  # one transaction can update them all, and most tokens remain for local accounts
SSO_NAME_CHARACTERS = 120  # with its prefix, a name fits into an audit entry
SSO_LOGIN_S = 600.0  # from the start of a login until the user returns from the identity provider
SSO_PROVIDER_S = 15.0  # for all calls to the identity provider in one request, which times out after 30 s
SSO_CALLS_IN_FLIGHT = 16  # a quarter of ASKS_UNDER_WAY, so that a provider that hangs delays nothing else
SSO_CALLS_BURST = 60  # per source; a login needs two calls
SSO_CALL_S = 1.0  # the interval between further calls of one source
POD_SERVICE_ACCOUNTS = 1_000  # their scopes are stored in one value
POD_SESSIONS = 2_000  # one transaction can update them all
POD_SESSION_S = 24 * 3600.0  # after a pod's last login: the longest outage of the Kubernetes API that goes unnoticed
ENTITIES_PER_DOMAIN = 1_000
NOTE_CHARACTERS = 200  # one line
DOMAIN_FILE_BYTES = 2 * 1024 * 1024  # all accounts and entities of a domain, about 400 bytes each
AUDIT_ENTRIES = 10_000  # of each kind: changes and logins, routine commands, and rejections
AUDIT_ENTRY_BYTES = 1024  # together with the limit above, this keeps the audit log within 30 MiB
AUDIT_PAGE = 500
EVENTS_KEPT = 5_000  # a year of a quiet system: about 1 MiB in the store, also held in the leader's memory
AUDIT_LOOKED_AT = 2_000  # entries examined for one response, about 20 ms

KV_ETCD_ANSWER_BYTES = 16 * 1024 * 1024  # a page is cut to this size; a read without a limit is rejected
KV_FORWARDED_BYTES = KV_TXN_BYTES + 128 * 1024  # a write through a site relay, and one part of its response
KV_FORWARDED_S = 600.0  # the longest wait for such a write; the largest one needs this long at 24 kbit/s
KV_ETCD_WATCHES = KV_WATCHES  # on one stream to a site relay, which does not count by account
KV_ETCD_ACCOUNT_STREAMS = KV_WATCHES + KV_LEASES  # per account: a stream for each watch and each lease
KV_ETCD_STREAMS = 48_000  # concurrent requests and streams: a watch and a lease on each connection
KV_ETCD_CONNECTION_STREAMS = 6_000  # on one connection, which may come from a proxy
KV_ETCD_REQUEST_BYTES = 64 * 1024 * 1024  # of the requests on one connection: about 40 of the largest values
KV_ETCD_RESPONSE_BYTES = 2 * KV_ETCD_ANSWER_BYTES  # of the unsent responses on one connection
KV_ETCD_PORT_BYTES = 256 * 1024 * 1024  # of all requests to a port, and again of all its unsent responses
KV_ETCD_STALL_S = 30.0  # without progress; a line of 32 kbit/s makes progress about twice in that time
KV_ETCD_WATCH_STALL_S = 300.0  # for a program that is busy with earlier events; half of the store's history
KV_ETCD_CONTENDED_S = 10.0  # replaces both limits while other clients wait for the port's budget
KV_DIRECT_CONNECTIONS = 16_000  # of clients at one coordinator; further clients use HTTPS
KV_ETCD_CONNECTIONS = 32_000  # more than one account's streams; one descriptor each, or two at a standby
KV_ETCD_IDLE_S = 600.0  # a connection without a request or a stream is closed; etcd clients reconnect

LOCAL_WATCHERS = 2048  # programs that watch their server's own view; a descriptor and about 12 KiB each

# `tiercast exec`, `cp` and `port-forward`
EXEC_COMMAND_BYTES = 8 * 1024  # the audit log records the whole command, in up to about 20 entries
EXEC_OUTPUT_BYTES = 1024 * 1024  # of each of several servers; a minute on a line with 128 kbit/s
EXEC_INPUT_BYTES = 4096  # keystrokes in one request, which is what a terminal buffers
EXEC_SEND_BYTES = 512 * 1024  # other input in one request; as base64, it fits into a request with values
EXEC_SHARED_INPUT_BYTES = 16 * 1024 * 1024  # for several servers, which the CLI holds in memory
EXEC_TIMEOUT_S = 300.0  # the default, which is enough to install a package
EXEC_TERMINAL_TIMEOUT_S = 8 * 3600.0  # the default with -t, -i or --raw: one working day
EXEC_TIMEOUT_MAX_S = 86400.0  # longer work belongs in a job, which survives a cut line
EXEC_ORDER_S = 30.0  # from the server's ticket to the order that uses it; as long as any request may take
EXEC_CALLER_S = 15.0  # the caller reads every two seconds, and may have to try another web role
EXEC_SILENT_S = 60.0  # a session outlasts a line that is cut for less, including the time to reconnect
EXEC_AT_ONCE = 100  # servers of one command, so that two such commands fit into the next limit
EXEC_SESSIONS = 256  # in the whole system, and as many connections; the coordinator buffers up to 320 KiB for each
EXEC_SERVER_SESSIONS = 16  # the server agent buffers up to EXEC_OUTPUT_BYTES for each
EXEC_SERVER_CONNECTIONS = 32  # forwarded ones count separately, because a client may keep them idle for days

# Artifacts.
ARTIFACT_BYTES = 8 * 1024**3  # unpacked; a server needs room for two versions and a pack
ARTIFACT_ENTRIES = 500_000  # files, links and folders; each costs a worker about 1 KiB of memory
ARTIFACT_MANIFEST_BYTES = 96 * 1024 * 1024  # 150 bytes for the path of each of those entries
ARTIFACT_PATH_BYTES = 2048  # half of PATH_MAX, which leaves room for the server's directory
ARTIFACT_NAME_CHARACTERS = 128  # as a tag of a container image
ARTIFACTS = 10_000  # one response lists them all, in about 2 MiB
ARTIFACTS_PER_ROLE = 8  # an ack names those of up to ACK_ROLES roles
BANDWIDTH_MIN_KBIT = 32  # the smallest chunk then takes a second, so a dozen transfers can share it
ARCHIVE_RATIO = 200  # programs and text compress by a factor of 3 to 20, and zeros by 1,000 or more
ARCHIVE_RATIO_FROM_BYTES = 64 * 1024 * 1024  # a smaller archive is harmless at any ratio

# HTTP.
HTTP_BODY_BYTES = DOCUMENT_BYTES + 64 * 1024
HTTP_WAIT_S = 60.0

# Ports per server address.
PORT_SHELL = 7400
PORT_MIC = 7401
PORT_IC = 7402
PORT_RAFT = 7403
PORT_MEMBERS = 7404
PORT_WS = 8443
UNIX_PATH_BYTES = 107  # the size of sun_path without its terminating NUL

# Secrets.
SECRET_BYTES = 1024 * 1024  # one value; a server keeps it in memory for each role that uses it
SECRET_ENVIRONMENT_BYTES = 100 * 1024  # Linux limits one environment variable to 128 KiB
SECRET_VERSIONS = 10  # kept of each secret, besides those that a current revision uses
SECRETS = 20_000  # a plan reads the whole index
SECRETS_TOTAL_BYTES = 128 * 1024 * 1024  # of all versions; every store member holds them in memory
SECRETS_PER_CHANGE = 1_000  # each takes up to three operations of one transaction
SECRET_GENERATED_CHARACTERS = 32  # letters and digits, which need no quoting anywhere; about 190 bits
SECRETS_PER_FOLDER = 256  # each program lists its folder twice a minute
SECRETS_PER_ROLE = 64  # the role's output is searched for each of them

# Jobs
JOB_PARAMETERS = 16  # of one job; the values travel in the signed request and are kept with a queued run
JOB_VALUE_CHARACTERS = 1024  # enough for a path or a query; larger input belongs in a file
JOB_HISTORY_RUNS = 100  # per job at the coordinator: three months of a nightly job
JOB_HISTORY_OUTPUTS = 10  # failed runs per job whose last lines are kept, at most 2,000 characters each
JOB_HISTORY_ORPHAN_S = 30 * 86400.0  # after the last run of a removed job, which a rollback may bring back
