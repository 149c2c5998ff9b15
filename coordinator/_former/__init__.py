"""Keeps the Python names of earlier releases working, with a `DeprecationWarning` that gives the current name.

The tables are the files `modules.txt`, `names.txt` and `keywords.txt`, which `loader` applies during imports. `calls`
implements released functions that have no direct successor. No other package uses a former name.
"""
