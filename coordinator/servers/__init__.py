"""Manages servers and their certificates: joining, enrolment, renewal, revocation and key rotation."""
