"""Decide which instance of a program is active, by a majority of voters. Pure; see docs/design/failover.md.

`records` holds the data that the participants exchange, `voting` agrees on a record and grants the lease, `succession`
computes the next record, and `electorate` chooses the voters. The coordinator and the server agents run the same code.
"""
