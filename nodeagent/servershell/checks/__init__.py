"""Checks whether a prepared revision can work on this machine."""
