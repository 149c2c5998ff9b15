"""Creates backups, and brings a recovered coordinator up to date with what the sites hold."""
