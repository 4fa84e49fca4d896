"""The node of `strongroom dev`, and what it does where it has no right to mount."""
