"""Starts the systems that the benchmarks compare Tiercast with, and implements minimal clients for them."""
