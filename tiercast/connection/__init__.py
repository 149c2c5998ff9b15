"""The code that the command line and the Python client share: requests over HTTPS and over the local socket, and
waiting for changes. This package prints nothing.
"""
