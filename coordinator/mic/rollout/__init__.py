"""Staged rollouts, and revisions that are reverted unless they are confirmed."""
