"""Builds the release archive for `make dist`. This package is not part of Tiercast itself."""
