"""Distributes the configuration from tier to tier. Each parent-child connection (a hop) works like a watch: the
child mirrors its parent's `/config` prefix, acts on it, and writes its ack back.

The state machines in this package have the following contract with the driver that runs them:

1. The driver calls `handle(input, now)` with one `events.Input`. `now` is in monotonic seconds.
2. The driver performs the returned outputs in order. It makes a `Store` durable before it performs any later
   output, and then calls `handle(Stored(ticket), now)`.
3. The driver calls `handle(Tick(), now)` no later than `deadline`. Earlier calls are harmless.
4. A state machine never waits, logs, reads a clock, draws a random number or uses a socket. If it needs jitter,
   it returns the maximum delay, and the driver picks the random value.

The package does no I/O. An import-linter rule allows it to import only `trust.signing` from `trust`.
"""
