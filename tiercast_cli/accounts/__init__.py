"""The commands for accounts: logins, contexts, tokens, domains, single sign-on and the audit log."""
