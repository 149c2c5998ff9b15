"""The benchmarks and the demonstration; one module per command."""

import tiercast_core  # noqa: F401 it loads the right package `tiercast`
