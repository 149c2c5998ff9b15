"""What `kv exec` and roles share when they give settings to a program: variables, turns and fallbacks."""
