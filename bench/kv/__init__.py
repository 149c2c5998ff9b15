"""Benchmarks of the key-value store, of published keys, and of watches on a server's local socket."""
