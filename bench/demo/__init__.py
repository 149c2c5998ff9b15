"""`tiercast demo`: starts a small system on this machine, and shows changes travelling through it."""
