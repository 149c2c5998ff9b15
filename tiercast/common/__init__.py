"""Small general-purpose modules that the client and every layer of the server may use."""
