"""What all commands share: the session, common options, waiting, exit codes and output."""
