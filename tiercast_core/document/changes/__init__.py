"""Computes the differences between two documents, and the plan for a change."""
