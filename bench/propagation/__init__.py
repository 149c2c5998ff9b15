"""`tiercast bench propagation`: measures how long a revision takes to reach many agents and be acknowledged."""
