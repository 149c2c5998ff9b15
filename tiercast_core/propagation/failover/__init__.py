"""Decides which instance of a program is active, by a majority of voters. The package does no I/O; see
docs/design/failover.md.

A *set* consists of the instances of which only one may be active. The instance chosen to be active is the
*holder* of the lease, and a *record* is the agreed state of a set.

`records` defines the data that the participants exchange, `voting` agrees on a record and grants the lease,
`succession` computes the next record with `holders` and `handovers`, `copies` and `comparison` know which instances
have the data, and `electorate` chooses the voters. The coordinator and the server agents run the same code, through
`coordinating` and `site`.
"""
