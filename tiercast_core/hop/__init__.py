"""The I/O of one hop between a parent and a child: connections, listeners, streams and the configuration cache. The
decisions of a hop belong in `propagation`.
"""
