"""The commands of `tiercast`, grouped into modules by subject."""
