"""Maintenance periods for servers and sites, and change freezes."""
