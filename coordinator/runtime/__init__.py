"""Assembles the components into roles and local commands, and contains the site relay. Only this package selects a
store backend.
"""
