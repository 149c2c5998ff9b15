"""Moves published keys between servers, on connections of their own that share the ports of the configuration."""
