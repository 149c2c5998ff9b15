"""`tiercast bench artifacts`: the cost of shipping a release."""
