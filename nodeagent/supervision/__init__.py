"""Starts, watches and stops processes, and manages their logs, exit histories and state files. The server agent,
the role host and the roles all build on this package.
"""
