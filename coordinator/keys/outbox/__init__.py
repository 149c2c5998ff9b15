"""Receives the keys that servers write, and reports the backlogs."""
