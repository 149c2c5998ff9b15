"""The parts of `tiercast kv render`. `schedule`, `snapshot` and `template` are pure, and `renderer` drives them."""
