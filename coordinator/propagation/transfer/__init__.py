"""Transfers the bodies of revisions in chunks, compressed and as deltas."""
