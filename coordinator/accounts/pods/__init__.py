"""The login of Kubernetes pods with the tokens of their service accounts."""
