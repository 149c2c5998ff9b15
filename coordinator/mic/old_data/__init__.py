"""Converts the data of earlier releases when a coordinator becomes the leader. It writes only what 0.12.0 can read."""
