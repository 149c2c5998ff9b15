"""Manages secrets on the coordinator. docs/design/secrets.md explains the design.

In this package, `records` stores secrets, `usage` lists them, `delivery` sends them to servers, and `upkeep`
re-encrypts them after a key rotation. Outside this package, `releases.revisions.secret_pins` writes secret versions
into documents, and `releases.secret_changes.secret_verbs` handles the requests that change secrets.
"""
