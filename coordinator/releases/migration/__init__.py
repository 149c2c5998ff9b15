"""Support for migrations (changes that need several steps): observing the servers, running actions, and merging
concurrent changes.
"""
