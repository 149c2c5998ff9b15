"""Transfers the documents of revisions in chunks, compressed and as deltas."""
