"""The life cycle of a revision: drafting, planning, preparing, applying and rolling back."""
