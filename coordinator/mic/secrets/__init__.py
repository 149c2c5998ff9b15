"""Secrets at the coordinator. docs/design/secrets.md explains the design.

`records` stores them, `usage` lists them, `delivery` responds to servers, and `upkeep` maintains them. Two modules
build on this package: `mic.config.secret_pins` completes documents, and `mic.secret_verbs` changes secrets.
"""
