"""The commands that add and remove servers: join tokens, enrolment, installation files and bundles."""
