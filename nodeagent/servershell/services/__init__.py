"""Tells local programs which programs of the site are ready."""
