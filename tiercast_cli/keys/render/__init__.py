"""The parts of `tiercast kv render`. `renderer` drives the pure modules, such as `schedule` and `template`."""
