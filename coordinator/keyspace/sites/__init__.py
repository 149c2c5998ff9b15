"""Decides which values each site gets from an owned folder with sections. These modules do no I/O."""
