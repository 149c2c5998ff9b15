"""The restarts that servers still owe: the list in the signed target, and its descriptions."""
