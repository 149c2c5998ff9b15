"""Moves a server to another release of Tiercast."""
