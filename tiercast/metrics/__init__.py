"""Reads a program's Prometheus metrics, and decides whether the program runs worse after a change."""
