"""Decides which revision a server runs, and when its programs restart."""
