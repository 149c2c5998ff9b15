"""Converts the data of earlier releases when a coordinator becomes the leader."""
