"""The command line `tiercast`: its commands, their output, and their interaction with the terminal. Code that the
Python client needs too belongs in `client`.
"""
