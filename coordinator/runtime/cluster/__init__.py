"""Forms a cluster unattended from a list of members and a shared secret, and readmits members with empty volumes."""
