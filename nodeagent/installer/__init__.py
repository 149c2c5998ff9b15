"""Installs releases side by side, and starts the right one.

The modules of this package run on machines on which Tiercast is not installed yet, or does not start. They therefore
import only the standard library, and each of them works as a single file.
"""
