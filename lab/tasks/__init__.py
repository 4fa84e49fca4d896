"""The lab's exercises, the checks of their solutions, and the trainer's commands."""
