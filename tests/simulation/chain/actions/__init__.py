"""The operator's actions and the faults, with one file per family. Every file here is loaded."""
