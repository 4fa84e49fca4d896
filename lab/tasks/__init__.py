"""The tasks for learners, their verdicts, and the commands of a trainer."""
