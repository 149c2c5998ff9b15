"""Formats API responses for the terminal: tables, JSON, validation errors and rollouts."""
