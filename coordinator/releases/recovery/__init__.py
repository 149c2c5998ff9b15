"""Reconciles sites and servers with the coordinator after one side has lost its state.

`newer_sites` handles a recovered coordinator, and `last_revision` a replaced server. Both use the rollout engine.
The parts of a recovery that the engine itself needs are in `releases.backup`.
"""
