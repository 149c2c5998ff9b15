"""The server agent's half of reported keys and outboxes: their files on the server's disk, and their delivery to the
coordinator. `tiercast_core.propagation.outbox` makes the decisions.
"""
