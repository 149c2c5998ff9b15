"""The pure decisions of the rollout engine. They take values and return values, without a context, a clock or I/O."""
