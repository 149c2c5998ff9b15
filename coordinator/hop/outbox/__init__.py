"""The network and disk code of reported keys and outboxes. `propagation.outbox` makes the decisions."""
