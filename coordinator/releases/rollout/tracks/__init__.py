"""Divides a change into releases, and merges the result of one track into the state of the whole system."""
