"""The server agent (ServerShell), which receives the configuration, makes the server's worker processes match it,
and reports the result.
"""
