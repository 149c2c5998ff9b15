"""The role host (BasedRole), which runs the roles of one worker process and gives them their parameters."""
