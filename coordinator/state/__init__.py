"""The coordinator's state: its keys and records in the store, its leadership lease, and the caches built from
them.
"""
