"""The implementations of the store's interface: Raft, an external etcd, and memory. Only `runtime` imports them."""
