"""The commands that check, apply and rewind a folder of settings, and that give it to a program."""
