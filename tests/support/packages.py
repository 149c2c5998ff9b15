"""The product's top-level packages. Every check that covers the source takes them from here."""

PRODUCT = ("coordinator", "nodeagent", "tiercast", "tiercast_cli", "tiercast_core")
SHIPPED = (*PRODUCT, "bench")
