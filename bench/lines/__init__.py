"""`tiercast bench lines`: measures systems whose sites are connected by slow network links."""
