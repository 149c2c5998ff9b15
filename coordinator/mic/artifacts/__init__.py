"""Handles artifacts on the coordinator: their names and uploads, the digests that documents record for them, and
where they run.
"""
