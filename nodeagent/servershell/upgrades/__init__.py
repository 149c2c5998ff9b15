"""Moves a server to another release of Tiercast, or into a compatibility mode."""
