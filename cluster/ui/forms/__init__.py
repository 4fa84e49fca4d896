"""The forms of `strongroom ui --edit`: each sends the requests of one command, and shows it."""
