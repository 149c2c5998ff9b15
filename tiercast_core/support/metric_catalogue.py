"""Lists every Prometheus metric with its help text and its labels, and creates metrics by their names.

The tables in docs/reference/metrics.md are generated from this module.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from tiercast.api import measurements


class Metric(NamedTuple):
    """The description of a metric."""

    help: str
    labels: tuple[str, ...] = ()


SYSTEM = {
    "system_up": Metric("1 if a coordinator responded. If the value is 0, the other system metrics are missing."),
    "problem": Metric(
        "1 for each open problem that is not silenced, even while its site is offline",
        ("id", "kind", "severity", "site", "server", "role", "application", "summary", "command"),
    ),
    "problem_level": Metric(
        "For each open problem, 2 if it is critical, 1 if it is a warning, and 0 if it is `info` or silenced",
        ("id", "kind", "site", "server", "role", "application"),
    ),
    "mic_info": Metric("Always 1. The label is the active coordinator's version.", ("program",)),
    "mic_term": Metric("A number that increases each time a coordinator becomes active"),
    "backup_age_seconds": Metric(
        "The age of the last complete backup. The metric has no value before the first backup. `status -o json` has"
        " the age in `last_backup_age_s`."
    ),
    "mic_needs_recovery": Metric("1 if changes are rejected until you recover the store"),
    "servers": Metric("The number of servers in each state", ("state",)),
    "servers_by_health": Metric("The number of servers with each value of health", ("health",)),
    "servers_by_progress": Metric("The number of servers with each value of progress", ("progress",)),
    "servers_by_presence": Metric("The number of servers with each value of presence", ("presence",)),
    "site_servers": Metric("The number of servers at the site", ("site",)),
    "site_servers_ready": Metric("The number of servers at the site that have converged", ("site",)),
    "site_servers_healthy": Metric(
        "The number of servers at the site that are online and healthy, even if a release is waiting", ("site",)
    ),
    "site_contact_age_seconds": Metric(
        "The time since the coordinator last heard from any server at the site. The value is 0 while at least one "
        "of these servers is connected or in maintenance. A site that is not installed has no value.",
        ("site",),
    ),
    "roles": Metric(
        "The number of roles that are `ready`, `starting`, `degraded`, `failed` or `unknown` (the server is offline)",
        ("type", "state"),
    ),
    "revision_active": Metric("The revision that servers should run"),
    "revision_running": Metric("The oldest revision on any connected server"),
    "application_revision": Metric("The last active revision that changed the application", ("application",)),
    "application_sites": Metric(
        "The number of sites at which the application is `current`, `waiting`, `failed` or `not_installed`",
        ("application", "state"),
    ),
    "rollout_state": Metric("1 for the state of the active revision's rollout", ("state",)),
    "rollout_waiting_for_window": Metric(
        "1 if the remaining servers only wait for their maintenance window or for a thaw"
    ),
    "rollout_servers": Metric(
        "The number of `ready`, `reachable` and targeted (`asked`) servers in that rollout. Servers that already "
        "run the next revision in a staged rollout are excluded.",
        ("count",),
    ),
    "rollout_duration_seconds": Metric("The time from the activation of the revision to the last acknowledgement"),
    "program_restarts_total": Metric(
        "Program restarts since this coordinator became active. The reason is `crash`, `probe`, `lost` (the exit "
        "was not observed), `change`, `request` or `other`.",
        ("reason",),
    ),
    "group_state": Metric("1 for the state of a standby group, and 0 for the other states", ("site", "group", "state")),
    "group_active_info": Metric("1 for the active instance of a standby group", ("site", "group", "role", "server")),
    "group_voters": Metric("The number of voters of a standby group, including the coordinator", ("site", "group")),
    "job_last_success_timestamp_seconds": Metric(
        "When a scheduled job last succeeded, or 0 if it never has", ("site", "role")
    ),
    "job_next_run_timestamp_seconds": Metric(
        "When a scheduled job is due next, as its server last reported", ("site", "role")
    ),
    "job_failed": Metric("1 if the last run of a scheduled job did not succeed", ("site", "role")),
    "low_disk_free_bytes": Metric(
        "The last known free space of each disk that is nearly full", ("site", "server", "mount")
    ),
    "site_outbox_backlog_entries": Metric(
        "The number of a site's undelivered outbox entries, as last reported", ("site",)
    ),
    "site_outbox_backlog_bytes": Metric("The size of a site's undelivered outbox entries, as last reported", ("site",)),
    "site_outbox_backlog_age_seconds": Metric(
        "The age of the oldest of a site's undelivered outbox entries, as last reported", ("site",)
    ),
    "site_outbox_untaken_entries": Metric(
        "The number of a site's outbox entries that wait in the store for a consumer", ("site",)
    ),
    "site_outbox_untaken_bytes": Metric(
        "The size of a site's outbox entries that wait in the store for a consumer", ("site",)
    ),
    "site_outbox_untaken_age_seconds": Metric(
        "The age of the oldest of a site's outbox entries that wait in the store for a consumer", ("site",)
    ),
    "certificate_end_timestamp_seconds": Metric(
        "When the CA (`authority`) expires, and the earliest expiry time of any server certificate (`server`)",
        ("certificate",),
    ),
    "token_end_timestamp_seconds": Metric("When each API token or login token expires", ("id", "account", "kind")),
    "token_last_use_timestamp_seconds": Metric(
        "When a token was last used at a coordinator", ("id", "account", "kind")
    ),
    "store_size_bytes": Metric("The size of the keys and values in the store"),
    "store_members": Metric("The number of the store's members"),
    "store_revision": Metric("The store revision, which increases with every write"),
    "store_alarms": Metric("The number of problems that `tiercast store status` reports"),
    "store_lag_entries": Metric("The lag of the member that is furthest behind, if the store has several members"),
    "store_sync_seconds": Metric(
        "The longest of the last five syncs of each responding member of the built-in store", ("member",)
    ),
    "store_silence_seconds": Metric("The longest time since a member last responded, if the store has several members"),
    "account_usage": Metric(
        "The most that one account holds. The resources are `watches`, `leases`, `waiting_requests`, "
        "`idempotency_records` and `etcd_streams`.",
        ("resource",),
    ),
    "account_limit": Metric(
        "The limit of each resource in `account_usage`, at which refusals or waits begin", ("resource",)
    ),
    "token_usage": Metric("The most that one token has used of its `burst_requests`", ("resource",)),
    "token_limit": Metric("The number of requests in a burst", ("resource",)),
    "site_usage": Metric(
        "The most that one site has. The resources are `published_keys` and `published_bytes`.", ("resource",)
    ),
    "site_limit": Metric("The limit of each resource in `site_usage`, at which refusals or waits begin", ("resource",)),
    "etcd_port_usage": Metric(
        "The usage of the active coordinator's etcd port. The resources are `connections`, `calls`, `request_bytes`"
        " and `response_bytes`.",
        ("resource",),
    ),
    "etcd_port_limit": Metric(
        "The limit of each resource in `etcd_port_usage`, at which refusals or waits begin", ("resource",)
    ),
    "direct_port_usage": Metric(
        "The usage of the port for direct connections. The resources are `connections` and the unsent "
        "`response_bytes`.",
        ("resource",),
    ),
    "direct_port_limit": Metric(
        "The limit of each resource in `direct_port_usage`, at which refusals or waits begin", ("resource",)
    ),
    "server_keys_usage": Metric(
        "The `bytes` of all keys that servers write, and the `prefix_bytes` of the largest prefix", ("resource",)
    ),
    "server_keys_limit": Metric(
        "The limits of `server_keys_usage`. The limit of a prefix falls as the other prefixes grow.", ("resource",)
    ),
    "kv_usage": Metric("The number of `owned_folders`", ("resource",)),
    "kv_limit": Metric("The limit of `kv_usage`", ("resource",)),
    "kv_keys": Metric("The number of keys in the key-value store, including the entries of their histories"),
    "kv_quota_keys": Metric("The quota for the number of keys"),
    "store_database_bytes": Metric("With a store in etcd, the size of its database file"),
    "store_database_quota_bytes": Metric("With a store in etcd, the size at which etcd rejects all writes"),
    "store_slow_response_seconds": Metric(
        "With a store in etcd, its longest response time in the last 20 s, or 0 if it was not slow"
    ),
    "kv_size_bytes": Metric("The size of the keys and values in the key-value store"),
    "kv_quota_bytes": Metric("The quota for the size of the keys and values"),
    "settings_rejections": Metric(
        "The programs that have been rejecting their settings for a minute. It is absent for 30 s after a failover."
    ),
    "direct_requests_total": Metric(
        "The requests on direct connections, which the web role does not see. The code is `ok` or an error code.",
        ("operation", "code"),
    ),
    "queue_length": Metric(
        "Work that is waiting in the coordinator: queued `changes`, unanswered requests to `servers`, and `logins`",
        ("queue",),
    ),
}
"""The metrics of the whole system, which the active coordinator measures."""

WEB_ROLE = {
    "http_long_polls": Metric("The number of pending long polls, including watches"),
    "http_long_polls_limit": Metric("The limit of long polls"),
    "http_waiting_requests": Metric("Another name for `http_long_polls`"),
    "http_requests_total": Metric("The number of HTTP requests", ("method", "path", "status")),
    "http_request_seconds": Metric("A histogram of the time taken to respond", ("path",)),
    "http_event_viewers": Metric("The number of clients that follow the event stream"),
    "https_certificate_end_timestamp_seconds": Metric(
        "When the HTTPS certificates expire. The `cluster` certificate is renewed automatically. You must renew "
        "your `own` certificate yourself.",
        ("certificate",),
    ),
}
"""The metrics of a web role itself."""

SERVER = {
    "server_info": Metric("Always 1. The labels describe the server.", ("server", "site", "state", "program")),
    "server_ready": Metric("1 if everything runs as the accepted revision specifies"),
    "server_linked": Metric("1 if the server is connected to a parent"),
    "server_revision": Metric("The revision that the server has accepted"),
    "server_stale_seconds": Metric("The time since the coordinator's last heartbeat, if the next heartbeat is overdue"),
    "server_certificate_end_timestamp_seconds": Metric("When the server's certificate expires"),
    "server_disk_free_bytes": Metric("The free space on the disk of the data directory"),
    "server_memory_bytes": Metric("The resident memory of the server agent"),
    "server_cpu_seconds_total": Metric("The CPU time of the server agent"),
    "local_socket_connections": Metric("The connections to the local socket"),
    "local_socket_connections_limit": Metric("The limit of connections to the local socket"),
    "relay_port_usage": Metric(
        "The usage of the etcd port of a site relay on this server. The resources are `connections`, `calls`, "
        "`request_bytes` and `response_bytes`.",
        ("resource",),
    ),
    "relay_port_limit": Metric(
        "The limit of each resource in `relay_port_usage`, at which refusals or waits begin", ("resource",)
    ),
    "node_up": Metric("1 if a worker process is running, or is idle between the runs of its jobs", ("node",)),
    "node_memory_bytes": Metric("The resident memory of a worker process, excluding its programs", ("node",)),
    "node_restarts_total": Metric("Restarts of a worker process after an unexpected exit", ("node",)),
    "server_connection_errors_total": Metric("Unexpected exceptions in the connections of the server agent"),
    "node_connection_errors_total": Metric(
        "Unexpected exceptions in the connections of a worker process that runs a coordinator, a site relay or a "
        "web role",
        ("node",),
    ),
    "role_healthy": Metric("1 if the role is healthy", ("role", "type")),
    "role_restarts_total": Metric("Restarts of the role's program", ("role", "reason")),
    "role_start_timestamp_seconds": Metric("When the role's program last started", ("role",)),
}
"""The metrics of one server agent, its worker processes and its roles."""

MACHINE = {
    "machine_info": Metric("Always 1. The labels describe the operating system.", ("os", "kernel")),
    "machine_uptime_seconds": Metric("The time since the machine started"),
    "machine_cpus": Metric("The number of processors"),
    "machine_load": Metric("The load average over 1, 5 or 15 minutes", ("minutes",)),
    "outbox_backlog_entries": Metric("The number of the server's undelivered outbox entries"),
    "outbox_backlog_bytes": Metric("The size of the server's undelivered outbox entries"),
    "outbox_backlog_age_seconds": Metric("The age of the oldest of the server's undelivered outbox entries"),
    "machine_memory_bytes": Metric("The machine's total memory"),
    "machine_memory_available_bytes": Metric("The memory that programs can still use"),
    "machine_disk_size_bytes": Metric("The size of a file system", ("mount",)),
    "machine_disk_free_bytes": Metric("The free space of a file system", ("mount",)),
    "machine_clock_offset_seconds": Metric(
        "How far the clock is ahead of the coordinator's. `tiercast server metrics` lacks this metric."
    ),
    "machine_facts_age_seconds": Metric("The age of the values. Only `/metrics?machines=true` has this metric."),
    "role_cpu_seconds_total": Metric(
        "The CPU time of a running program, including its earlier runs since the server agent started", ("role",)
    ),
    "role_memory_bytes": Metric("The memory of a running program", ("role",)),
}
"""The facts about a server's machine."""

ALL = SYSTEM | WEB_ROLE | SERVER | MACHINE


def value(name: str, number: float) -> measurements.Family:
    """Create a metric without labels."""
    return measurements.value(name, ALL[name].help, number)


def by_label(name: str, numbers: Mapping[str, float]) -> measurements.Family:
    """Create a metric that has one label, from the number for each value of that label."""
    (label,) = ALL[name].labels
    return measurements.single_label_metric(name, ALL[name].help, label, numbers)


def labelled(name: str, numbers: Iterable[tuple[Mapping[str, str], float]]) -> measurements.Family:
    """Create a metric from the labels and the number of each sample."""
    return measurements.labelled_values(name, ALL[name].help, numbers)


def definition(name: str) -> tuple[str, str, tuple[str, ...]]:
    """Return the arguments with which `host.metrics.Metrics` registers a metric."""
    return name, *ALL[name]
