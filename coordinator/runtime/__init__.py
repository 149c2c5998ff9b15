"""Assembles the components into the roles `mic`, `dc` and `ws`. Only this package selects a store backend."""
