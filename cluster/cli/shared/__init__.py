"""What the commands share: argument parsing, help, and the display of lists and changes."""
