"""The rules for documents: the static validation rules (S) and the change rules (D)."""
