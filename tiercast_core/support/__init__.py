"""Small general-purpose modules that every layer may use. None of them knows about documents, servers or roles."""
