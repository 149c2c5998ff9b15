"""The list of open problems: how the coordinator finds them, keeps them across a failover, and reports them."""
