"""The implementations of the core roles `mic`, `ic`, `dc` and `ws`, which run in worker processes."""
