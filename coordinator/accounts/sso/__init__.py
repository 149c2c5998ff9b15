"""Single sign-on with OpenID Connect: its settings, the login, and the client of the identity provider."""
