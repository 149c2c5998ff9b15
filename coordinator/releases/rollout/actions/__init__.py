"""Changes the state of a rollout: the transaction, the actions that write into it, and the loop that commits them."""
