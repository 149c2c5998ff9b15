"""Distributes the configuration from tier to tier. Each connection between a parent and a child (a hop) works like
an etcd watch. The child mirrors its parent's `/config` prefix, applies the configuration, and sends an ack back.

The state machines in this package have the following contract with the driver that runs them:

- The driver calls `handle(input, now)` with one `events.Input`. `now` is in monotonic seconds.
- The driver performs the returned outputs in order. For a `Store` output, the driver makes the data durable before
  it performs any later output, and then calls `handle(Stored(ticket), now)`.
- The driver calls `handle(Tick(), now)` no later than `deadline`. Earlier calls are harmless.
- A state machine never waits, logs, reads a clock, draws a random number or uses a socket. If a state machine needs
  jitter, it returns the maximum delay, and the driver picks the random value.

The package does no I/O. An import-linter rule allows this package to import only `trust.signing` from `trust`.
"""
