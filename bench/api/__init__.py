"""Benchmarks of the HTTP API and the web UI against a large simulated system."""
