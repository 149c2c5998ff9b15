"""Transfers artifacts between servers over separate connections, which use the same ports as configuration
traffic.
"""
