"""The benchmarks and the demonstration; one module per command."""

import coordinator  # noqa: F401 it loads the right package `tiercast`
