"""The rollout engine, which validates every configuration change and carries it to the servers."""
