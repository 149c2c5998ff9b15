"""The list of open problems: how the coordinator finds them, and how it keeps them across a failover."""
